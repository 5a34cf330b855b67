"""A group's member reads on while some of a broker's partitions get another leader."""

from kbroker.testing import Cluster
from tests.compat import registry
from tests.compat.group import Member, record_ids, until, write
from tests.compat.scenario import each_client
from tests.support.peers import Endpoint

PARTITIONS = 6
# If the partitions of a Fetch now have different leaders, this client repeats it at the former one. It asks the new
# leader meanwhile, and hands out the records of both.
RETRIES_AT_THE_FORMER_LEADER = "platformatic"


@each_client("groups", long=tuple(name for name in registry.CLIENTS if name != RETRIES_AT_THE_FORMER_LEADER))
def test_a_member_reads_all_records_through_preferred_elections(client, helper):
    with Cluster(3, {"auto.leader.rebalance.enable": False}) as cluster:
        at = Endpoint(cluster[0].bootstrap_servers)
        cluster.create_topic("t", PARTITIONS, replication_factor=3)
        write(helper, at, "t", PARTITIONS, 1)
        member = Member(client, at, "g", "t")
        until("the first records are read", member.record_ids, record_ids(PARTITIONS, 0, 1), member)

        for partition, end in ((0, 2), (1, 3)):
            cluster.move_leader("t", partition)
            write(helper, at, "t", PARTITIONS, 1)
            until("all is read", member.record_ids, record_ids(PARTITIONS, 0, end), member)

        assert member.error is None
        if client.name != RETRIES_AT_THE_FORMER_LEADER:
            assert 3 * PARTITIONS == len(member.read)
        member.leave()

"""Requests of operators' tools on a simulated cluster."""

from kbroker.errors import ErrorCode
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from kbroker.protocol.messages.own import DescribeRefusalsRequest


def test_followers_tell_their_end_to_replica_verification_and_to_no_consumer_without_a_rack(sim):
    sim.wait(sim.client.create_topic("t", replicas=[[0, 1, 2]]))
    sim.wait(sim.client.produce("t", 0, b"one"))
    sim.run(2)

    def fetch(replica_id):
        topics = [
            FetchTopic(topic="t", partitions=[FetchPartition(fetch_offset=1, partition_max_bytes=1000)])
        ]
        response = sim.wait(sim.client.ask(sim[1], FetchRequest(replica_id=replica_id, topics=topics)))
        return response.responses[0].partitions[0]

    assert (ErrorCode.NONE, 1) == (fetch(-2).error_code, fetch(-2).high_watermark)
    assert ErrorCode.NOT_LEADER_OR_FOLLOWER == fetch(-1).error_code


def test_a_leader_names_the_partitions_that_its_full_disk_refuses(sim):
    sim.wait(sim.client.create_topic("t", replicas=[[0], [1]]))
    sim.wait(sim.client.produce("t", 0, b"one"))

    def refusals():
        return sim.wait(sim.client.ask(sim[0], DescribeRefusalsRequest())).refusals

    assert [] == refusals()
    sim[0].fill_disk(stays=True)
    sim.spawn(sim.client.produce("t", 0, b"refused" * 1000))
    sim.run(3)

    assert [("t", 0, False)] == [(each.topic, each.partition, each.refuses_reads) for each in refusals()]

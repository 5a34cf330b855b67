"""Every changing request of the API table gives an entry in the list of changes, and the entries survive faults."""

from functools import partial
from uuid import UUID

import pytest

from kbroker import cooperative
from kbroker.cluster import commands as c
from kbroker.cluster import features, snapshot
from kbroker.cluster.raft import log as raft_log
from kbroker.config.topic_state import RESTORE_SOURCE
from kbroker.errors import ErrorCode
from kbroker.protocol.messages import APIS as NAMES
from kbroker.protocol.messages import cluster, groups, own, topics, transactions, trash, trash_offsets, voters
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.changes import DescribeChangesRequest
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.server.apis import APIS, OWN_APIS
from kbroker.server.notes import HOLD_SECONDS
from kbroker.share.methods import Action, StateResponse
from tests.sim.backups import ask, saved, write
from tests.sim.cluster import SimCluster
from tests.sim.old_registrations import leave_behind
from tests.sim.replicated import until_in_sync
from tests.sim.tiered import lose_folder, numbered, partition_of, tiered
from tests.support import raw_groups, raw_share
from tests.support.acls import AUTHORIZER, allow, creating, deleting
from tests.support.changes import (
    adding_user,
    committing,
    cutting,
    deleting_user,
    forgetting,
    limiting,
    replacing,
    row,
    setting,
)
from tests.support.raw_client import error_codes

OPTIONS = AUTHORIZER | {"super.users": "User:ANONYMOUS", "kbroker.audit.log": "off"}
# The APIs that are not reads and still record nothing, by the reason.
EXEMPT = {
    "logins": "ApiVersions SaslHandshake SaslAuthenticate",
    "producers and consumers": "Produce Fetch InitProducerId ShareFetch ShareAcknowledge",
    "transactions": "AddPartitionsToTxn AddOffsetsToTxn TxnOffsetCommit EndTxn",
    "members": "JoinGroup SyncGroup Heartbeat LeaveGroup ConsumerGroupHeartbeat ShareGroupHeartbeat",
    "a member, whose internal topics are recorded like other automatic creations": "StreamsGroupHeartbeat",
    "a copy by a mirror or a restore, whose topic's marks are recorded": "RestoreRecords ReplaceOffsets",
    "a backup changes nothing that a user could revert": "CreateRestorePoint",
    "accepted only if nothing would change": "UpdateFeatures AlterReplicaLogDirs",
}


def described(sim, broker=None, **filters):
    ask_broker = partial(sim.client.ask, broker or sim.controller(), DescribeChangesRequest(**filters))
    return sim.wait(sim.client.retry(ask_broker))


def rows(sim, broker=None, **filters):
    """Return the entries, oldest first."""
    return [row(each) for each in reversed(described(sim, broker, **filters).entries)]


class Operator:
    """Sends requests, and checks the entries that each one adds."""

    def __init__(self, sim):
        self.sim = sim
        self.recorded = set()

    def ask(self, request, at=None):
        """Send a request, again while its coordinator is loading or its leader is unknown."""
        for _ in range(50):
            response = self.sim.wait(self.sim.client.ask(at or self.sim.controller(), request))
            if not any(error_codes(response)):
                return response
            self.sim.run(0.1)
        raise AssertionError(response)

    def expect(self, request, *expected, at=None):
        known = {each.number for each in described(self.sim).entries}
        self.ask(request, at)
        self.sim.run(0.5)
        new = [each for each in reversed(described(self.sim).entries) if each.number not in known]
        assert list(expected) == [row(each) for each in new]
        assert {("User:ANONYMOUS", "127.0.2.1", "client")} >= {
            (e.principal, e.host, e.client_id) for e in new
        }
        if new:
            self.recorded.add(NAMES[request.API_KEY][1])
        return new

    def coordinator(self, group):
        return self.sim.wait(self.sim.client.retry(lambda: self.sim.client.coordinator(group)))

    def join(self, group):
        """Return the identity of the only member of a group of consumers."""
        at, subscription = self.coordinator(group), raw_groups.subscription("t")
        joined = self.ask(raw_groups.join_request(group, subscription, group_instance_id="only"), at)
        identity = {"group_id": group, "member_id": joined.member_id, "generation_id": joined.generation_id}
        given = groups.SyncGroupRequestAssignment(
            member_id=joined.member_id, assignment=raw_groups.assignment("t", 2)
        )
        self.ask(
            groups.SyncGroupRequest(
                **identity, protocol_type="consumer", protocol_name=joined.protocol_name, assignments=[given]
            ),
            at,
        )
        return {"member_id": joined.member_id, "generation_id_or_member_epoch": joined.generation_id}

    def leave(self, group, member):
        leaving = groups.MemberIdentity(member_id=member["member_id"], group_instance_id="only")
        self.ask(groups.LeaveGroupRequest(group_id=group, members=[leaving]), self.coordinator(group))


def creation(name, replicas, **options):
    assignments = [topics.CreatableReplicaAssignment(broker_ids=replicas)]
    listed = [topics.CreatableTopicConfig(name=option, value=value) for option, value in options.items()]
    new = topics.CreatableTopic(
        name=name, num_partitions=-1, replication_factor=-1, assignments=assignments, configs=listed
    )
    return topics.CreateTopicsRequest(topics=[new], timeout_ms=5000)


def change_topics(do):
    shape = ("partitions", None, "1"), ("replication-factor", None, "2")
    retention = ("config", "retention.ms")
    do.expect(
        creation("t", [0, 1], **{"retention.ms": "9"}),
        ("topic", "t", "create", *shape, (*retention, None, "9")),
    )
    do.expect(setting("t", {"retention.ms": "-1"}), ("topic", "t", "alter", (*retention, "9", "-1")))
    do.expect(setting("t", {"retention.ms": "-1"}))
    do.expect(
        replacing("t", {"segment.ms": "3000000"}),
        ("topic", "t", "alter", (*retention, "-1", None), ("config", "segment.ms", None, "3000000")),
    )
    more = topics.CreatePartitionsTopic(
        name="t", count=2, assignments=[topics.CreatePartitionsAssignment(broker_ids=[0, 1])]
    )
    do.expect(
        topics.CreatePartitionsRequest(topics=[more], timeout_ms=5000),
        ("topic", "t", "add-partitions", ("partitions", "1", "2")),
    )
    do.sim.wait(do.sim.client.produce("t", 0, b"a", b"b", b"c"))
    do.expect(cutting("t", 2, 0), ("topic", "t", "delete-records", ("log-start", 0, "0", "2")), at=do.sim[0])
    marker = transactions.WritableTxnMarker(
        producer_id=7, topics=[transactions.WritableTxnMarkerTopic(name="t", partition_indexes=[1])]
    )
    do.expect(
        transactions.WriteTxnMarkersRequest(markers=[marker]),
        ("topic", "t", "abort-transaction", ("producer", 1, "7", None)),
        at=do.sim[0],
    )


def change_replicas(do):
    def moving(*targets):
        moves = [
            cluster.ReassignablePartition(partition_index=at, replicas=to) for at, to in enumerate(targets)
        ]
        return cluster.AlterPartitionReassignmentsRequest(
            topics=[cluster.ReassignableTopic(name="t", partitions=moves)], timeout_ms=5000
        )

    do.expect(moving([0, 1], [2, 0, 1]), ("topic", "t", "move-replicas", ("replicas", 1, "0,1", "2,0,1")))
    do.sim.until(lambda: 3 == len(do.sim[0].state.topics["t"].partitions[1].isr))
    wanted = cluster.TopicPartitions(topic="t", partitions=[1])
    do.expect(
        cluster.ElectLeadersRequest(topic_partitions=[wanted], timeout_ms=5000),
        ("topic", "t", "elect-leaders", ("leader", 1, "0", "2")),
    )
    assert [["elect-leaders"], ["move-replicas", "elect-leaders"], []] == [
        [each.action for each in reversed(do.ask(DescribeChangesRequest(broker=id)).entries)]
        for id in (0, 2, 1)
    ]
    lost = c.LostPartition(do.sim[0].state.topics["t"].id, 0, 0, "", 0, False, 0)
    do.sim.propose(do.sim[0], c.NoteLostPartitions([lost]))
    do.expect(own.AcceptLossRequest(), ("topic", "t", "accept-loss"))


def change_clients(do):
    acls = [allow("READ", "TOPIC", "t"), allow("WRITE", "TOPIC", "t"), allow("READ", "GROUP", "t")]
    first, second = do.expect(creating(*acls), *[("acl", "t", "create")] * 2)
    assert [[3, 4], [3]] == [[acl.operation for acl in each.acls] for each in (first, second)]
    do.expect(creating(acls[0]))
    do.expect(deleting(operation=4), ("acl", "t", "delete"))
    rate = ("quota", "producer_byte_rate")
    do.expect(limiting("anne", 1024.0), ("quota", "user=anne", "alter", (*rate, None, "1024")))
    do.expect(limiting("anne", 1024.0))
    do.expect(limiting("anne", None), ("quota", "user=anne", "alter", (*rate, "1024", None)))
    sha_256, sha_512, secret = ("credential", "SCRAM-SHA-256"), ("credential", "SCRAM-SHA-512"), "[hidden]"
    do.expect(adding_user("anne", 1), ("user", "anne", "create", (*sha_256, None, secret)))
    do.expect(adding_user("anne", 2), ("user", "anne", "alter", (*sha_512, None, secret)))
    do.expect(adding_user("anne", 2))
    do.ask(deleting_user("anne", 1))
    do.expect(deleting_user("anne", 2), ("user", "anne", "delete", (*sha_512, secret, None)))


def change_groups(do):
    at, member = do.coordinator("g"), do.join("g")
    do.expect(committing("g", "t", 3, 1, **member), at=at)
    do.leave("g", member)
    do.expect(
        committing("g", "t", 2, 1), ("group", "g", "reset-offsets", ("offset", "t", 0, "3", "2")), at=at
    )
    do.expect(forgetting("g", "t", 1), ("group", "g", "delete-offsets", ("offset", "t", 1, "1", None)), at=at)
    deletion = groups.DeleteGroupsRequest(groups_names=["g"])
    do.expect(deletion, ("group", "g", "delete", ("offset", "t", 0, "2", None)), at=at)
    purge = trash_offsets.PurgeDeletedGroupsRequest(groups=[trash_offsets.PurgedGroup(group_id="g")])
    do.expect(purge, ("group", "g", "purge"))

    at, member = do.coordinator("running"), do.join("running")
    do.ask(committing("running", "t", 3, 1, **member), at)
    offset = own.ResetOffset(topic="t", partition=0, offset=2, previewed_offset=3)
    reset = own.ResetRunningGroupRequest(
        group_id="running", action=own.ResetAction.START, reset_id=b"r" * 16, offsets=[offset]
    )
    do.expect(reset, at=at)  # nothing is recorded until the member has released the partition
    do.leave("running", member)
    do.sim.until(lambda: own.ResetState.WRITTEN == at.node.services.groups.hosted("running").reset.state)
    do.sim.run(0.5)
    assert [("group", "running", "reset-offsets", ("offset", "t", 0, "3", "2"))] == rows(
        do.sim, group="running"
    )
    do.recorded.add("ResetRunningGroup")


def change_share_groups(do):
    at, start = do.coordinator("s"), ("share-offset", "t", 0)
    do.expect(
        raw_share.alter_offsets_request("s", "t", 2),
        ("group", "s", "reset-offsets", (*start, None, "2")),
        at=at,
    )
    do.expect(
        raw_share.delete_offsets_request("s", "t"),
        ("group", "s", "delete-offsets", (*start, "2", None)),
        at=at,
    )
    do.ask(raw_share.alter_offsets_request("s", "t", 3), at)
    do.expect(
        groups.DeleteGroupsRequest(groups_names=["s"]),
        ("group", "s", "reset-offsets", (*start, None, "3")),
        ("group", "s", "delete", (*start, "3", None)),
        at=at,
    )


def use_trash(do):
    topic_id = do.sim[0].state.topics["t"].wire_id
    purge = trash.PurgeTrashRequest(topics=[trash.PurgedTopic(topic_id=topic_id, starts=[2, 0])])
    do.expect(purge, ("topic", "t", "purge", ("log-start", 0, None, "2")))
    before = (
        ("partitions", "2", None),
        ("replication-factor", "2", None),
        ("config", "segment.ms", "3000000", None),
    )
    [deleted] = do.expect(
        topics.DeleteTopicsRequest(topic_names=["t"], timeout_ms=5000), ("topic", "t", "delete", *before)
    )
    assert (topic_id, True) == (deleted.topic_id, deleted.is_in_trash)
    mark, shape = f"0/trash-{topic_id.hex()}", (("partitions", None, "1"), ("replication-factor", None, "1"))
    do.expect(
        creation("t", [0], **{RESTORE_SOURCE: mark}),
        ("topic", "t", "restore", *shape, ("mark", RESTORE_SOURCE, None, mark)),
    )
    do.expect(
        setting("t", {RESTORE_SOURCE: None}),
        ("topic", "t", "finish-restore", ("mark", RESTORE_SOURCE, mark, None)),
    )
    purge.topics[0].starts = []
    do.expect(purge, ("topic", "t", "purge"))
    assert not any(each.is_in_trash for each in described(do.sim).entries)


def change_brokers(do):
    sim = do.sim
    do.expect(own.AlterMovesRequest(balance=True), ("cluster", "", "balance"))
    voter = {"cluster_id": None, "voter_id": 3, "voter_directory_id": sim[0].state.brokers[3].directory.bytes}
    do.expect(voters.AddRaftVoterRequest(**voter, timeout_ms=9000), ("broker", "3", "add-voter"))
    sim.until(lambda: 3 == len(sim.controller().voters))
    do.expect(voters.RemoveRaftVoterRequest(**voter), ("broker", "3", "remove-voter"))
    do.expect(own.AlterMovesRequest(remove=[3]), ("broker", "3", "remove"))
    do.expect(own.AlterMovesRequest(remove=[3], cancel=True), ("broker", "3", "cancel-removal"))
    sim.stop(sim[3])
    do.expect(cluster.UnregisterBrokerRequest(broker_id=3), ("broker", "3", "unregister"))


def reuse_offsets():
    with tiered() as sim:
        do = Operator(sim)
        write(sim, *numbered(11))
        ask(sim)
        sim.store.faults["down"] = 1.0
        lose_folder(sim)
        sim.until(lambda: partition_of(sim).tier.waits_for)
        do.expect(own.ReuseOffsetsRequest(), ("topic", "t", "reuse-offsets"))
        return do.recorded


@pytest.mark.quick
def test_every_api_that_is_not_a_read_records_its_change_or_is_exempt():
    with SimCluster(4, voters=3, options=OPTIONS) as sim:
        sim.start()
        do = Operator(sim)
        for scene in (
            change_topics,
            change_replicas,
            change_clients,
            change_groups,
            change_share_groups,
            use_trash,
            change_brokers,
        ):
            scene(do)

    changing = {NAMES[key][1] for key, api in (APIS | OWN_APIS).items() if not api.is_read}
    assert changing - set(" ".join(EXEMPT.values()).split()) == do.recorded | reuse_offsets()


def test_the_entries_survive_a_failover_a_snapshot_and_a_restart_of_all_brokers(sim, monkeypatch):
    monkeypatch.setattr(raft_log, "JOURNAL_BYTES_MAX", 1024)
    do, former = Operator(sim), sim.controller()
    sim.wait(sim.client.create_topic("t", 1, 3))
    first = described(sim)
    former.kill()
    former.wipe()
    assert first == described(sim, sim.controller())

    for number in range(1, 40):
        do.ask(setting("t", {"retention.ms": str(number)}))
    sim.start(former)
    until_in_sync(sim)
    complete = described(sim)
    for broker in sim.brokers:
        broker.power_cut()
    sim.start()

    assert all(each.node.cluster._journal.snapshot.index > 20 for each in sim.brokers)
    assert (40, first.complete_since_ms) == (len(complete.entries), complete.complete_since_ms)
    assert [complete] * 3 == [described(sim, each) for each in sim.brokers]


def test_a_broker_without_a_quorum_responds_and_says_that_it_may_be_outdated(sim):
    sim.wait(sim.client.create_topic("t"))
    assert not described(sim, sim[0]).may_be_outdated
    sim.isolate(sim[0])

    response = described(sim, sim[0])

    assert (True, 1) == (response.may_be_outdated, len(response.entries))


def test_nothing_is_recorded_while_an_old_broker_is_registered_and_the_list_says_so(sim):
    sim.wait(sim.client.create_topic("t", replicas=[[0]]))
    sim.wait(sim.client.produce("t", 0, b"a"))
    before = described(sim)
    leave_behind(sim, 2, features.CHANGES - 1)
    sim.wait(sim.client.set_config("t", "retention.ms", "-1"))
    sim.wait(sim.client.delete_records("t", 0, 1))
    sim.run(1)
    began_ms, mixed = sim.client.now_ms, described(sim)

    sim.start(sim[2])
    upgraded_ms = sim.client.now_ms
    sim.run(5)
    sim.wait(sim.client.set_config("t", "retention.ms", "-1"))

    assert ([2], before.entries) == (mixed.old_brokers, mixed.entries)
    assert before.complete_since_ms < began_ms <= mixed.complete_since_ms
    assert ([], before.entries) == (described(sim).old_brokers, described(sim).entries)
    assert began_ms <= described(sim).complete_since_ms <= upgraded_ms


def test_a_restore_point_has_no_entries():
    with tiered() as sim:
        ask(sim)

        point = saved(sim).point

        assert rows(sim)
        assert snapshot.ChangeList() == snapshot.decode(point.state).changes


@pytest.fixture
def single():
    """A single broker with the topic t, and the group g, whose member has left at the offsets 100 and 200."""
    with SimCluster(1, voters=0) as sim:
        sim.start()
        sim.controller = lambda: sim[0]
        do = Operator(sim)
        sim.wait(sim.client.create_topic("t", 2))
        member = do.join("g")
        do.ask(committing("g", "t", 100, 200, **member))
        do.leave("g", member)
        yield do


def add_copy(sim):
    mirrored = {"kbroker.mirror.source": "following cluster topic"}
    sim.propose(sim[0], c.CreateTopics([c.NewTopic("copy", UUID(int=7), [(0,)], mirrored)]))


def resets(sim, group="g"):
    """Return the number of requests and the values of each entry of a group."""
    return [(each.requests, *row(each)[3:]) for each in reversed(described(sim, group=group).entries)]


def test_the_commits_of_one_client_become_one_entry_with_one_proposal_a_minute(single):
    sim, index = single.sim, single.sim[0].node.cluster._index
    for offset in range(101, 251):
        single.ask(committing("g", "t", offset, 200 + (offset > 150)))
        sim.run(1)
    assert 3 == sim[0].node.cluster._index - index

    sim.run(2 * HOLD_SECONDS)

    assert [(150, ("offset", "t", 0, "100", "250"), ("offset", "t", 1, "200", "201"))] == resets(sim)
    [entry] = described(sim, group="g").entries
    assert 149_000 <= entry.time_ms - entry.first_ms < 155_000
    assert [[entry], []] == [described(sim, group="g", until_ms=entry.first_ms + ms).entries for ms in (1, 0)]
    # The client has been quiet for a minute, so its next change is proposed at once.
    single.ask(committing("g", "t", 251))
    sim.run(0.5)
    assert 151 == resets(sim)[0][0]


def test_resets_on_different_connections_are_separate_and_recorded_at_once(single):
    sim = single.sim
    for old, new in (100, 60), (60, 0):
        sim.client.disconnect()
        move = ("offset", "t", 0, str(old), str(new))
        single.expect(committing("g", "t", new), ("group", "g", "reset-offsets", move))

    sim.stop(sim[0])
    sim.start()
    single.ask(committing("g", "t", 30))
    sim.run(HOLD_SECONDS + 1)
    assert [("100", "60"), ("60", "0"), ("0", "30")] == [each[1][-2:] for each in resets(sim)]


def test_a_client_that_reconnects_for_each_commit_causes_few_proposals_a_minute(single):
    sim = single.sim
    for minute in 1, 2:
        index = sim[0].node.cluster._index
        for offset in range(1, 51):
            sim.client.disconnect()
            single.ask(committing("g", "t", 100 * minute + offset))
            sim.run(1)
        sim.run(11)
        assert 7 >= sim[0].node.cluster._index - index

    assert [1, 1, 1, 1, 1, 45, 1, 1, 1, 1, 46] == [each[0] for each in resets(sim)]


def test_two_connections_that_take_turns_have_one_entry_each(single):
    sim = single.sim
    workers = [sim.new_client("worker") for _ in range(2)]
    for step in range(1, 31):
        for partition, worker in enumerate(workers):
            sim.wait(worker.commit("g", "t", partition, 200 + step))
        sim.run(5)

    sim.run(HOLD_SECONDS)

    assert [(30, ("offset", "t", 0, "100", "230")), (30, ("offset", "t", 1, "200", "230"))] == resets(sim)


def test_a_deletion_follows_the_held_resets_of_all_connections_in_their_order(single):
    sim = single.sim
    first, second = (sim.new_client("client") for _ in range(2))
    for offset, client in enumerate([first, second, second, first]):
        sim.wait(client.commit("g", "t", 0, offset))
        sim.run(1)

    single.ask(forgetting("g", "t", 0))
    sim.run(0.5)

    by_number = sorted(described(sim, group="g").entries, key=lambda each: each.number)
    assert [("100", "0"), ("0", "2"), ("2", "3"), ("3", None)] == [row(each)[3][-2:] for each in by_number]


def test_a_reset_and_its_undoing_stay_apart_and_a_shutdown_records_the_held_one(single):
    sim = single.sim
    single.ask(committing("g", "t", 0))
    single.ask(committing("g", "t", 100))

    sim.stop(sim[0])
    sim.start()

    assert [(1, ("offset", "t", 0, "100", "0")), (1, ("offset", "t", 0, "0", "100"))] == resets(sim)


def test_a_client_that_moves_back_and_forth_gets_few_entries_a_minute(single):
    for offset in [0, 100] * 10:
        single.ask(committing("g", "t", offset))

    single.sim.run(HOLD_SECONDS + 1)

    assert [1, 1, 1, 1, 1, 15] == [each[0] for each in resets(single.sim)]


def test_a_held_reset_is_listed_before_the_changes_that_overtook_it(single):
    sim = single.sim
    for offset in 0, 100:
        single.ask(committing("g", "t", offset))
    sim.run(1)
    sim.wait(sim.new_client("other").commit("g", "t", 0, 7))

    sim.run(HOLD_SECONDS)

    assert ["0", "100", "7"] == [each[1][-1] for each in resets(sim)]


def test_a_large_reset_is_recorded_in_steps(single, monkeypatch):
    monkeypatch.setattr(cooperative, "SLICE", 1)
    moves = ("offset", "t", 0, "100", "1"), ("offset", "t", 1, "200", None)

    single.expect(committing("g", "t", 1, -1), ("group", "g", "reset-offsets", *moves))


def test_a_reset_on_a_mirror_topic_is_recorded_if_the_group_had_members(single):
    add_copy(single.sim)

    single.expect(
        committing("g", "copy", 1), ("group", "g", "reset-offsets", ("offset", "copy", 0, None, "1"))
    )


def test_the_resets_of_two_clients_are_neither_held_back_nor_merged(single):
    sim = single.sim
    single.ask(committing("g", "t", 1))
    sim.wait(sim.new_client("other").commit("g", "t", 0, 2))
    sim.run(0.5)

    assert ["other", "client"] == [each.client_id for each in described(sim, group="g").entries]


def test_a_commit_to_a_group_that_never_had_members_is_recorded_only_from_kbrokers_tools(single):
    add_copy(single.sim)
    single.expect(committing("assigned", "t", 5))

    single.ask(ApiVersionsRequest(client_software_name="kbroker-cli", client_software_version="1"))

    single.expect(
        committing("assigned", "t", 1), ("group", "assigned", "reset-offsets", ("offset", "t", 0, "5", "1"))
    )
    single.expect(committing("mirrored", "copy", 1))
    single.expect(committing("kbroker-mirror", "t", 1))
    single.expect(forgetting("kbroker-mirror", "t", 0))
    single.expect(committing("member", "t", 1, **single.join("member")))


def test_deleted_records_are_merged_by_topic_and_are_not_recorded_for_a_repartition_topic(single):
    sim, names = single.sim, ("a", "b", "app-repartition")
    for name in names:
        sim.wait(sim.client.create_topic(name))
        sim.wait(sim.client.produce(name, 0, *numbered(5)))

    for offset in 1, 2, 3:
        for name in names:
            single.ask(cutting(name, offset))
    sim.run(HOLD_SECONDS + 1)

    assert [("topic", name, "delete-records", ("log-start", 0, "0", "3")) for name in "ab"] == [
        each for each in rows(sim) if each[2] == "delete-records"
    ]


@pytest.mark.parametrize("failing", [Action.READ, Action.RESET])
def test_a_share_offset_is_neither_changed_nor_recorded_if_its_coordinator_fails(
    single, monkeypatch, failing
):
    sim = single.sim
    single.ask(raw_share.alter_offsets_request("s", "t", 0))
    states = sim[0].node.services.shares.states
    usual = type(states).ask

    def ask_or_fail(self, request, done):
        if request.action is failing:
            return done(StateResponse(ErrorCode.COORDINATOR_NOT_AVAILABLE))
        return usual(self, request, done)

    with monkeypatch.context() as patch:
        patch.setattr(type(states), "ask", ask_or_fail)
        response = sim.wait(sim.client.ask(sim[0], raw_share.alter_offsets_request("s", "t", 5)))
    single.ask(raw_share.delete_offsets_request("s", "t"))
    sim.run(0.5)

    assert ErrorCode.COORDINATOR_NOT_AVAILABLE in error_codes(response)
    assert [(None, "0"), ("0", None)] == [each[1][-2:] for each in resets(sim, "s")]


def test_a_refused_request_records_nothing(single):
    sim, before = single.sim, rows(single.sim)
    single.join("g")

    for request in (
        committing("g", "t", 1),
        forgetting("g", "t", 0),
        groups.DeleteGroupsRequest(groups_names=["g"]),
        cutting("t", 9),
        creation("t", [0]),
        deleting_user("nobody", 1),
    ):
        assert any(error_codes(sim.wait(sim.client.ask(sim[0], request))))
    sim.run(1)

    assert before == rows(sim)


def test_a_topic_that_metadata_creates_is_recorded_with_its_client(sim):
    request = MetadataRequest(topics=[MetadataRequestTopic(name="auto")], allow_auto_topic_creation=True)
    sim.wait(sim.client.ask(sim[1], request))

    [entry] = described(sim).entries

    assert ("auto", "create", "client") == (entry.resource_name, entry.action, entry.client_id)

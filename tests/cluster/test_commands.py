"""Commands as bytes: what is written stays readable."""

from __future__ import annotations

from uuid import UUID

import msgspec
import pytest

from kbroker.cluster import commands as c
from kbroker.cluster.archive import Archive, ObjectRef, PointEnd, Seal, Trim
from kbroker.config import ConfigOp
from kbroker.model import Endpoint

ID = UUID(int=7)
EXAMPLES = [
    c.FenceBroker(1, 4, stopping=True),
    c.UnfenceBroker(1, 4),
    c.SetDemotion(1, 4, "its flushes were slow", 2),
    c.AlterInSync(1, [c.InSyncChange(UUID(int=7), 0, 3, (1, 2), ((2, 9),))]),
    c.ElectLeaders([(UUID(int=7), 0)], unclean=True),
    c.ElectUncleanly([(ID, 0)], automatic=True),
    c.ReportReplicas(1, 4, [c.ReplicaReport(UUID(int=7), 0, c.Finding.RECOVERED, 2, 100)]),
    c.Reassign([c.NewReplicas(UUID(int=7), 0, (2, 3)), c.NewReplicas(UUID(int=7), 1, None)]),
    c.MoveReplicas([c.PlannedMove(ID, 0, 3, (2, 3))]),
    c.NoteCrowded([(ID, 0)]),
    c.SetLeaving([3, 4], leaving=True),
    c.FinishRemoval(3, 9),
    c.RemoveOutdated({3: 9}),
    c.KeepVoters(5),
    c.WishVote(3, votes=True),
    c.BeginBalance(),
    c.EndBalance(1),
    c.MoveLeaders([1]),
    c.UnregisterBroker(1),
    c.HandOver([c.Successor(UUID(int=1), 0, 3, 2)]),
    c.FormCluster("MkU3OEVBNTcwNTJENDM2Qg"),
    c.RegisterBroker(
        1, ID, UUID(int=8), [Endpoint("SSL", "h", 9093, "SSL")], "rack", [c.EpochFloor(ID, 0, 4)]
    ),
    c.CreateTopics([c.NewTopic("t", ID, [(1, 2), (2, 1)], {"retention.ms": "5"})]),
    c.DeleteTopics([ID]),
    c.CreatePartitions([c.MorePartitions(ID, 1, [(1,)])]),
    c.AlterConfigs([c.ConfigChange(2, "t", [ConfigOp("cleanup.policy", 2, "compact", "delete")], True)]),
    c.AlterQuotas(
        [
            c.QuotaChange(
                (("client-id", None), ("user", "anne")),
                {"producer_byte_rate": 1000.0, "request_percentage": None},
            )
        ]
    ),
    c.AlterScramUsers(
        [c.ScramChange("ann", {1: c.ScramCredential(b"s", 4096, b"a", b"b"), 2: None})], b"key"
    ),
    c.AlterAcls([c.Acl(2, "t", 3, "User:ann", "*", 3, 3)], []),
    c.AllocateProducerIds(1, 1000),
    c.EnableTransactions(),
    c.EnableShareGroups(),
    c.EnableNetworkAcls(),
    c.UseLevel(8),
    c.BeginRestore(
        c.Restore("s3://bucket/prefix", "2h", 7, b"token", 1, 1000, {0: c.NOT_RESTORED}), b"state"
    ),
    c.ReportRestored(0, 3),
    c.BeginPoint(7, b"token", "s3://bucket/prefix", is_first=False),
    c.AdoptPoint(7, b"token", 1_700_000_000_000, is_whole=True),
    c.AdoptPoint(2, b"token", 5, True, (Seal(3, Archive(ID, 0, 0, 9, manifest=ObjectRef("name", 80, 7))),)),
    c.ChangePrefix("s3://bucket/new", 2, 0, True, False, False),
    c.EnableTiering(),
    c.TrimArchives([Trim(ID, 0, 3, 5, 100)]),
    c.NotePointEnds([PointEnd(ID, 0, 150, True)]),
    c.EndBorrowing("s3://bucket/new", ("s3://bucket/prefix",)),
    c.NoteLostObjects("s3://bucket/prefix", 2, (c.Loss(ID, 0, 3, 9),)),
    c.SweepPoints("s3://bucket/prefix", 5, 3, 1_700_000_000_000),
    c.NoteLosses([c.Loss(ID, 3, 10, 20)]),
    c.NoteLostPartitions([c.LostPartition(ID, 3, 1, "s3://bucket/prefix", 7, False, 100)]),
    c.NoteOfflineLosses([c.OfflineLoss(c.LostPartition(ID, 3, 1, "s3://bucket/prefix", 7, False, 100), ID)]),
    c.EndOfflineLosses([(ID, 3)]),
    c.AcceptLoss([ID]),
    c.RaiseEpochs([c.EpochFloor(ID, 3, 9)]),
    c.RaiseTombstoneBounds([c.TombstoneBound(ID, 3, 9, 100)]),
    c.AdoptTopics(1, [c.AdoptedTopic("t", ID, [0, 5], {})]),
]


@pytest.mark.parametrize("command", EXAMPLES, ids=lambda command: type(command).__name__)
def test_a_command_comes_back_as_it_was(command):
    assert command == c.decode(c.encode(command))


def test_every_command_has_an_example():
    assert set(c.Command.__args__) == {type(command) for command in EXAMPLES}


def test_the_bytes_of_a_command_are_these():
    """Journals hold them: another form needs another version of the journal."""
    assert bytes.fromhex("93 ac 70726f64756365722d696473 01 cd03e8") == c.encode(
        c.AllocateProducerIds(1, 1000)
    )
    # Version 0.26 has appended fields, which earlier versions ignore.
    topics = b"\xa6delete\x91\xc4\x10" + ID.bytes
    assert c.DeleteTopics([ID]) == c.decode(b"\x92" + topics)
    assert c.encode(c.DeleteTopics([ID], 1, 2))[1:].startswith(topics + b"\x01\x02\x90\x90")


def test_fields_that_older_bytes_do_not_have_get_their_defaults():
    older = msgspec.msgpack.encode(["register", 1, ID.bytes, ID.bytes, []])

    assert c.RegisterBroker(1, ID, ID, []) == c.decode(older)


@pytest.mark.parametrize(
    "data", [b"", b"\xc1", msgspec.msgpack.encode(["unheard-of", 1]), b"\x92\xa6delete\x01"]
)
def test_other_bytes_are_refused(data):
    with pytest.raises(msgspec.MsgspecError):
        c.decode(data)

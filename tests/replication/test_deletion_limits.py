"""Each reason that keeps a replica's records from a deletion."""

from uuid import UUID

import pytest

from kbroker.cluster.archive import Archive
from kbroker.cluster.commands import Loss
from kbroker.config import TopicConfig
from kbroker.replication.deletion_limits import Held, Replica, deletion_limits

KEY = UUID(int=1), 0
LEADER = Replica("t", TopicConfig(), 20, 80, 80, 90, is_leader=True, is_following=False)
FOLLOWS = {"is_leader": False, "is_following": True}
UNELECTED = {"is_leader": False}
TIERED = {"archive": Archive(*KEY, 10, 60)}

TABLE = [
    ("retention", {}, 80, Held.UNDECIDED),
    ("retention", {"last_stable_offset": 30}, 80, Held.UNDECIDED),
    ("retention", FOLLOWS, 20, Held.FOLLOWER),
    ("retention", UNELECTED, 80, Held.UNDECIDED),
    ("retention", {"is_writable": False}, 20, Held.READ_ONLY),
    ("retention", {"topic": "__share_group_state"}, 20, Held.INTERNAL),
    ("retention", {"topic": "__ordinary"}, 80, Held.UNDECIDED),
    ("retention", TIERED | {"loss": Loss(*KEY, 30, 40)}, 80, Held.UNDECIDED),
    ("retention", TIERED | UNELECTED, 20, Held.FOLLOWER),
    ("disk_space", {}, 80, Held.YOUNG),
    ("disk_space", FOLLOWS, 80, Held.YOUNG),
    ("disk_space", TIERED, 0, Held.TIERED),
    ("disk_space", {"config": TopicConfig(retention_ms=-1)}, 0, Held.SPARED),
    ("disk_space", {"topic": "__consumer_offsets"}, 0, Held.SPARED),
    ("disk_space", {"has_leader": False}, 0, Held.NO_LEADER),
    ("disk_space", {"saved_end": 0}, 0, Held.NOT_BACKED_UP),
    ("disk_space", {"saved_end": 50}, 50, Held.NOT_BACKED_UP),
    ("disk_space", {"saved_end": 50, "last_stable_offset": 30}, 30, Held.UNDECIDED),
    ("offloadable", {}, 0, Held.UNSEALED),
    ("offloadable", TIERED, 60, Held.UNSEALED),
    ("offloadable", TIERED | FOLLOWS | {"high_watermark": 30}, 60, Held.UNSEALED),
    ("offloadable", TIERED | FOLLOWS | {"high_watermark": 30, "flushed": 40}, 40, Held.UNDECIDED),
    ("offloadable", TIERED | {"loss": Loss(*KEY, 30, 40)}, 30, Held.LOST),
    ("offloadable", TIERED | {"loss": Loss(*KEY, 0, 21)}, 10, Held.LOST),
    ("offloadable", TIERED | {"loss": Loss(*KEY, 10, 20)}, 60, Held.UNSEALED),
    ("offloadable", {"archive": Archive(*KEY, 40, 60), "loss": Loss(*KEY, 30, 40)}, 60, Held.UNSEALED),
    ("offloading", {}, 0, Held.UNSEALED),
    ("offloading", TIERED, 60, Held.UNSEALED),
    ("offloading", TIERED | {"is_writable": False}, 60, Held.UNSEALED),
    ("offloading", TIERED | {"high_watermark": 30}, 30, Held.UNDECIDED),
    ("offloading", TIERED | {"loss": Loss(*KEY, 30, 40)}, 30, Held.LOST),
    ("offloading", TIERED | FOLLOWS, 20, Held.FOLLOWER),
]


@pytest.mark.parametrize(("limit", "facts", "offset", "held"), TABLE)
def test_records_stay_from_the_first_offset_that_has_a_reason(limit, facts, offset, held):
    assert (offset, held) == getattr(deletion_limits(LEADER._replace(**facts)), limit)


def test_the_table_has_every_reason():
    assert set(Held) == {held for *_, held in TABLE}

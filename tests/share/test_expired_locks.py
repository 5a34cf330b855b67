"""The counts of expired locks: at one broker, and added up over several."""

from kbroker.client.admin.share_retries import summed
from kbroker.model import TopicPartition
from kbroker.protocol.messages.own import PartitionExpiredLocks
from kbroker.share import recent_counts
from kbroker.share.recent_counts import RecentCounts
from tests.support.storage import ManualClock

FIRST, SECOND = TopicPartition("jobs", 0), TopicPartition("jobs", 1)


def test_a_groups_counts_stay_until_none_of_its_locks_has_expired_for_an_hour():
    locks = RecentCounts(clock := ManualClock())
    locks.count("slow", FIRST, 2)
    locks.count("slow", SECOND, 3)
    locks.count("mended", FIRST, 1)
    clock.advance(40 * 60_000)
    locks.count("slow", SECOND, 4)
    clock.advance(40 * 60_000)

    assert ({"slow": 9}, {}) == (locks.by_group(), locks.by_partition("mended"))
    assert {FIRST: 2, SECOND: 7} == {tp: each.records for tp, each in locks.by_partition("slow").items()}


def test_the_group_with_the_oldest_expiry_makes_room(monkeypatch):
    monkeypatch.setattr(recent_counts, "GROUPS_MAX", 2)
    locks = RecentCounts(ManualClock())

    for group_id in "abac":
        locks.count(group_id, FIRST, 1)

    assert {"a": 2, "c": 1} == locks.by_group()


def test_the_counts_of_a_partitions_leaders_add_up():
    def told(partition, records, ago_ms):
        return PartitionExpiredLocks(topic="jobs", partition=partition, records=records, last_ago_ms=ago_ms)

    assert [told(0, 1, 70), told(1, 5, 20)] == summed([told(1, 2, 90), told(0, 1, 70), told(1, 3, 20)])

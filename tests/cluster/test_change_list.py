"""The limits of the list of changes, and how its entries are merged."""

from random import Random
from uuid import UUID

import pytest
from msgspec.structs import replace

from kbroker.cluster import commands as c
from kbroker.cluster import features, snapshot
from kbroker.cluster.changes import entries, stored
from kbroker.cluster.changes.entries import ENTRY_BYTES_MAX, Entry
from kbroker.cluster.changes.stored import BYTES_MAX, DAY_MS, KEEP_MS, MERGE_MS
from kbroker.cluster.state import ClusterState
from kbroker.config import ResourceType
from kbroker.config.alter import SET, ConfigOp
from kbroker.config.topic_state import RESTORE_SOURCE
from tests.support.acls import allow

TOPIC_ID = UUID(int=1)
NOW = 1_800_000_000_000
OPERATOR = ("User:anne", "192.0.2.1", "adminclient-1")


def register(state, broker, level=features.CHANGES, time_ms=NOW):
    identity = UUID(int=broker)
    state.apply(
        c.RegisterBroker(broker, identity, identity, [], feature_level=level, fenced=True, time_ms=time_ms)
    )


@pytest.fixture
def state():
    state = ClusterState()
    register(state, 0, time_ms=NOW - 1)
    return state


def note(state, *noted, client=OPERATOR, time_ms=NOW):
    notes = [(time_ms, entries.encode(each)) for each in noted]
    state.apply(c.AlterConfigs([], origin=c.Origin(time_ms, client, notes)))


def named(name):
    return Entry("topic", name, "create", [("config", "padding", -1, None, "x" * 50)])


def listed(state, now_ms=NOW):
    """Return the entries, oldest first."""
    return [each.entry() for each in reversed(stored.newest_first(state.parts.changes.stored, now_ms))]


def names(state, now_ms=NOW):
    return [each.name for each in listed(state, now_ms)]


def complete_since(state, now_ms=NOW):
    return stored.complete_since_ms(state.parts.changes.stored, now_ms)


@pytest.mark.parametrize(
    "client_of",
    [
        lambda number: (*OPERATOR[:2], "tests"),
        lambda number: ("User:tests", OPERATOR[1], f"adminclient-{number}"),
        lambda number: (OPERATOR[0], "192.0.2.2", f"adminclient-{number}"),
        lambda number: (*OPERATOR[:2], f"producer-{number}"),
        lambda number: (*OPERATOR[:2], f"test_{UUID(bytes=Random(number).randbytes(16))}_x{number:X}0"),
    ],
    ids=[
        "another client id",
        "another principal with many client ids",
        "another address with many client ids",
        "numbered client ids",
        "client ids with UUIDs",
    ],
)
def test_a_test_suite_displaces_only_its_own_oldest_entries(state, client_of):
    kept = [f"kept-{number}" for number in range(100)]
    note(state, *map(named, kept))

    for number in range(2000):
        some = (named(f"test-{number}-{at}") for at in range(5))
        note(state, *some, client=client_of(number), time_ms=NOW + number)

    found = names(state)
    assert (kept, False, "test-1999-4") == (found[:100], "test-0-0" in found, found[-1])
    assert len(state.snapshot()) < BYTES_MAX < 1.1 * state.parts.changes.stored.size_bytes
    since = complete_since(state, NOW + 2000) - NOW
    assert 0 < since < 2000
    assert {f"test-{number}-{at}" for number in range(since + 1, 2000) for at in range(5)} <= set(found)
    assert not {f"test-{since}-{at}" for at in range(5)} <= set(found)


@pytest.mark.parametrize(
    "ids", [("a-1", "a-22"), ("a_1f.x", "a_F2e.x"), (f"a-{UUID(int=1)}", f"a-{UUID(int=2**128 - 1)}")]
)
def test_a_family_of_client_ids_loses_its_oldest_entry_whichever_id_has_it(state, monkeypatch, ids):
    note(state, *[named("kept")] * 5, client=(*OPERATOR[:2], "b-1"))
    note(state, named("oldest"), named("second"), client=(*OPERATOR[:2], ids[0]))
    note(state, *[named("newer")] * 3, client=(*OPERATOR[:2], ids[1]))
    for limit in "BYTES_MAX", "_BYTES_AFTER_DROP":
        monkeypatch.setattr(stored, limit, state.parts.changes.stored.size_bytes)

    note(state, named("newer"), client=(*OPERATOR[:2], ids[1]))

    assert [*["kept"] * 5, "second", *["newer"] * 4] == names(state)


def test_a_state_from_a_snapshot_continues_like_the_original_and_counts_its_size_exactly(state, monkeypatch):
    monkeypatch.setattr(stored, "BYTES_MAX", 6000)
    monkeypatch.setattr(stored, "_BYTES_AFTER_DROP", 5000)
    random, time_ms = Random(0), NOW
    for number in range(500):
        copy, saved = ClusterState.restore(before := state.snapshot()), state.saved()
        time_ms += random.choice([1, 1, 1, 30 * DAY_MS])
        client = (random.choice("ab"), random.choice("ab"), random.choice("abé12"))
        entry = random.choice([named(str(number)), cut("t", number, number + 1)])

        for each in state, copy:
            note(each, entry, client=client, time_ms=time_ms)

        changes = state.parts.changes.stored
        assert (state.snapshot(), before) == (copy.snapshot(), snapshot.encode(saved))
        assert sum(stored._size_of(*each) for each in changes.by_client.items()) == changes.size_bytes <= 6000


def test_an_entry_is_hidden_after_90_days_and_deleted_once_two_commands_find_it_expired(state):
    note(state, named("old"))
    note(state, named("newer"), time_ms=NOW + 3 * DAY_MS)
    late = NOW + KEEP_MS + 1
    assert [["old", "newer"], ["newer"]] == [names(state, late - 1), names(state, late)]
    assert NOW + 1 == complete_since(state, late)

    note(state, named("first"), time_ms=late)
    note(state, named("second"), time_ms=late + 1)
    assert "old" in names(state)
    note(state, named("third"), time_ms=late + DAY_MS)

    assert (["newer", "first", "second", "third"], NOW) == (names(state), complete_since(state))


def test_one_wrong_clock_deletes_nothing_and_does_not_stop_expiry(state):
    note(state, named("right"))
    for number in range(3):
        note(state, named("wrong"), time_ms=NOW + 10 * KEEP_MS + number)
        note(state, named("wrong"), time_ms=NOW + 10 * KEEP_MS + number)
        note(state, named("right"), time_ms=NOW + number)
    assert (4, NOW - 1) == (names(state).count("right"), complete_since(state))

    for days in 1, 2:
        note(state, named("later"), time_ms=NOW + KEEP_MS + days * DAY_MS)

    assert "right" not in names(state)


def test_the_order_of_entries_does_not_depend_on_the_brokers_clocks(state):
    note(state, named("first"))
    note(state, named("second"), time_ms=NOW - 1000)
    note(state, cut("third", 0, 1), time_ms=NOW - DAY_MS)

    assert ["first", "second", "third"] == names(state)


def test_the_list_is_complete_from_the_upgrade_or_removal_of_the_last_old_broker(state):
    register(state, 1, features.CHANGES - 1)
    register(state, 2, features.CHANGES - 1)
    register(state, 1, time_ms=NOW + 1)
    note(state, named("unrecorded"), time_ms=NOW + 2)
    assert ([], NOW + 9) == (names(state), complete_since(state, NOW + 9))

    state.apply(c.UnregisterBroker(2, c.Origin(NOW + 3, OPERATOR)))
    register(state, 1, time_ms=NOW + 4)

    assert (["2"], NOW + 3) == (names(state), complete_since(state, NOW + 9))


def test_the_proposer_gets_the_whole_entry_even_in_a_mixed_cluster(state):
    register(state, 1, features.CHANGES - 1)
    change = c.ConfigChange(ResourceType.GROUP, "g", [ConfigOp("a", SET, "x" * 5000)])

    recorded, _ = state.apply(c.AlterConfigs([change], c.Origin(NOW, OPERATOR)))

    assert ([None], [Entry("group", "g", "alter", [("config", "a", -1, None, "x" * 5000)])]) == recorded


def test_a_broker_option_is_hidden_unless_the_proposer_has_named_it_as_public(state):
    ops = [ConfigOp(name, SET, "value") for name in ("public", "unknown")]
    state.apply(c.AlterConfigs([c.ConfigChange(ResourceType.BROKER, "", ops)]))
    emptied = c.ConfigChange(ResourceType.BROKER, "", [], replace=True)

    state.apply(c.AlterConfigs([emptied], c.Origin(NOW, OPERATOR), public=["public"]))

    assert [("config", "public", -1, "value", None), ("config", "unknown", -1, True, None)] == listed(state)[
        0
    ].values


def derived(state, command):
    """Apply a command with an origin, and return the action and the values of each entry."""
    recorded, _ = state.apply(replace(command, origin=c.Origin(NOW, OPERATOR)))
    return [(each.action, *(value[1:] for value in each.values)) for each in recorded.entries]


@pytest.fixture
def running(state):
    """A state with two running brokers, and the topic t, whose only replica is on broker 0."""
    for broker in 0, 1:
        state.apply(
            c.RegisterBroker(broker, UUID(int=broker), UUID(int=9), [], feature_level=features.CHANGES)
        )
    state.apply(c.CreateTopics([c.NewTopic("t", TOPIC_ID, [(0,)])]))
    return state


def test_a_move_and_its_cancellation_have_the_target_replicas(running):
    def move(replicas):
        return derived(
            running, c.Reassign([c.NewReplicas(TOPIC_ID, 0, replicas), c.NewReplicas(TOPIC_ID, 1, (1,))])
        )

    assert [("move-replicas", ("", 0, "0", "1"))] == move((1,))
    assert [("move-replicas", ("", 0, "1", "0"))] == move(None)


def test_an_unclean_election_has_its_own_action(running):
    running.apply(c.Reassign([c.NewReplicas(TOPIC_ID, 0, (0, 1))]))
    running.apply(c.FenceBroker(0, running.brokers[0].epoch))

    assert [("elect-uncleanly", ("", 0, None, 1))] == derived(
        running, c.ElectUncleanly([(TOPIC_ID, 0)], False)
    )


@pytest.mark.parametrize(("mark", "action"), [("replaced", "restore"), ("adopted", "alter")])
def test_holding_a_topic_begins_a_restore_unless_a_mirror_does_it(running, mark, action):
    change = c.ConfigChange(ResourceType.TOPIC, "t", [ConfigOp(RESTORE_SOURCE, SET, mark)])

    assert [(action, (RESTORE_SOURCE, -1, None, mark))] == derived(running, c.AlterConfigs([change]))


def test_a_command_without_an_effect_has_no_entry(running):
    unknown = UUID(int=99)
    running.apply(c.WishVote(1, votes=True))

    for command in (
        c.CreateTopics([c.NewTopic("t", unknown, [(0,)])]),
        c.CreatePartitions([c.MorePartitions(TOPIC_ID, 5, [(0,)])]),
        c.DeleteTopics([unknown], purged=[unknown], purged_records=[c.RecordPurge(unknown, (1,))]),
        c.DeleteTopics([], purged_records=[c.RecordPurge(TOPIC_ID, (0,))]),
        c.AcceptLoss([TOPIC_ID]),
        c.UnregisterBroker(1),
        c.WishVote(1, votes=True),
        c.EndBalance(0),
    ):
        assert [] == derived(running, command), command


def test_the_cancellation_of_a_balance_is_recorded(running):
    running.apply(c.BeginBalance())

    assert [("cancel-balance",)] == derived(running, c.EndBalance(1))


def test_a_restore_keeps_the_new_clusters_list(state):
    restore = c.Restore("url", "", 1, b"", 0, 0, {})

    state.apply(c.BeginRestore(restore, ClusterState().snapshot()))

    assert (restore, NOW - 1) == (state.restored, complete_since(state))


def test_an_entry_keeps_the_values_that_fit_and_counts_the_others():
    offsets = [("offset", topic, at, 10**9, 10**6) for topic in ("a" * 100, "b") for at in range(200)]
    large = [("config", "large", -1, "x" * 5000, None), ("config", "small", -1, "", "1")]
    acls = [allow("READ", "TOPIC", "t", user=f"user-{number}") for number in range(5000)]
    whole = [
        Entry("group", "g", "delete", offsets),
        Entry("topic", "t", "alter", large),
        Entry("acl", "t", "x", acls=acls),
    ]

    encoded = [entries.encode(each) for each in whole]

    group, topic, acl = map(entries.decode, encoded)
    assert all(ENTRY_BYTES_MAX - 100 < len(each) <= ENTRY_BYTES_MAX for each in encoded[::2])
    assert (offsets[: -group.omitted], True) == (group.values, len(group.values) > 250)
    assert (large[1:], 1) == (topic.values, topic.omitted)
    assert acls[: -acl.omitted] == acl.acls


def test_a_long_name_is_cut_and_marked():
    entry = entries.decode(
        entries.encode(Entry("quota", "😀" * 256, "alter", entity=(("user", "😀" * 9000),)))
    )

    assert ("😀" * 255, True, ()) == (entry.name, entry.is_name_cut, entry.entity)
    assert entries.decode(entries.encode(named("g" * 256))).is_name_cut


def reset(old, new, group="g", **fields):
    return Entry("group", group, "reset-offsets", [("offset", "t", 0, old, new)], **fields)


def cut(topic, old, new):
    return Entry("topic", topic, "delete-records", [("log-start", "", 0, old, new)])


@pytest.mark.parametrize(
    ("earlier", "later", "ms_between", "is_merged"),
    [
        ([reset(1, 2)], reset(2, 3), MERGE_MS, True),
        ([reset(1, 2), reset(7, 8, "other")], reset(2, 3), 0, True),
        ([cut("t", 1, 2)], cut("t", 5, 6), 0, True),
        ([reset(1, 2)], reset(2, 3), MERGE_MS + 1, False),
        ([reset(1, 2)], reset(5, 3), 0, False),
        ([reset(1, 2, connection=1)], reset(2, 3, connection=2), 0, False),
        ([reset(1, 2)], reset(2, 1), 0, False),
        ([reset(1, 2)], reset(2, 3, "other"), 0, False),
        ([reset(1, 2, omitted=1)], reset(2, 3), 0, False),
        ([reset(1, 2)], reset(2, 3, omitted=1), 0, False),
        ([reset(1, 2, "g" * 256)], reset(2, 3, "g" * 257), 0, False),
        ([reset(1, 2, "g" * 256)], reset(2, 3, "g" * 255), 0, False),
        ([reset(1, 2, "g" * 255)], reset(2, 3, "g" * 256), 0, False),
        ([cut("t", 1, 2), named("t")], cut("t", 2, 3), 0, False),
        ([named("t")], named("t"), 0, False),
    ],
)
def test_an_entry_is_merged_only_into_the_one_that_it_continues(state, earlier, later, ms_between, is_merged):
    note(state, *earlier)

    note(state, later, time_ms=NOW + ms_between)

    found = listed(state)
    assert len(earlier) + (not is_merged) == len(found)
    first = earlier[0] if is_merged else later
    assert (first.values[0][3], later.values[0][4]) == found[-1].values[0][3:]
    assert (1 + is_merged, ms_between * is_merged) == (found[-1].requests, found[-1].earlier_ms)

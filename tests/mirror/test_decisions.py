"""The mirror's decisions on patterns, topics, batches and offsets."""

import itertools
import shlex
from types import SimpleNamespace
from uuid import UUID

import msgspec
import pytest

from kbroker.client.admin import groups
from kbroker.config.topic_state import MIRROR_SOURCE, RESTORE_SOURCE
from kbroker.mirror import batches, offsets, promotion_record, reports, selection, topics
from kbroker.mirror.batches import Diverged, batches_in
from kbroker.mirror.group_facts import Choice, GroupFacts, Kind, Offset, Position, Scope, share_start
from kbroker.mirror.promotion_record import AtSource, Movement, Record, RecordedGroup
from kbroker.mirror.reports import Extent, Freshness, TopicFacts
from kbroker.mirror.selection import Selection, WrongPattern
from kbroker.mirror.target_only import Copied, _group_reports, group_report
from kbroker.mirror.topics import Action, Topic
from kbroker.mirror.written_offsets import PREFIX, Written
from kbroker.model import uuid_text
from kbroker.protocol.markers import COMMIT
from kbroker.protocol.messages.groups import ListedGroup
from kbroker.protocol.messages.own import RESTORED_PRODUCER
from kbroker.protocol.records import build_batch, record
from tests.support.points import batch_at, in_transaction, marker_at

ORIGINAL = Topic("t", UUID(int=1), 2)
ID = uuid_text(ORIGINAL.id)


def copy(configs, partitions=2):
    return Topic("t", UUID(int=2), partitions, configs)


@pytest.mark.parametrize(
    ("original", "there", "action", "state"),
    [
        (ORIGINAL, None, Action.CREATE, "new"),
        (ORIGINAL, copy({}, 1), Action.ADOPT, "new"),
        (ORIGINAL, copy({RESTORE_SOURCE: "adopted"}), Action.ADOPT, "new"),
        (ORIGINAL, copy({}, 3), Action.NONE, "left-out"),
        (ORIGINAL, copy({RESTORE_SOURCE: "1/a"}), Action.NONE, "left-out"),
        (ORIGINAL, copy({MIRROR_SOURCE: f"following other {ID}"}), Action.NONE, "left-out"),
        (ORIGINAL, copy({MIRROR_SOURCE: f"following old {ID}"}), Action.FOLLOW, "following"),
        (ORIGINAL, copy({MIRROR_SOURCE: f"following old {ID} once"}), Action.NONE, "following"),
        (None, copy({MIRROR_SOURCE: f"following old {ID}"}), Action.NONE, "following"),
        (ORIGINAL, copy({MIRROR_SOURCE: "following old earlier"}), Action.STOP, "stopped"),
        (ORIGINAL, copy({MIRROR_SOURCE: "promoted old earlier 0"}), Action.NONE, "promoted"),
    ],
)
def test_a_topic_follows_only_the_topic_that_its_mark_names(original, there, action, state):
    assert (action, state) == topics.judge(original, there, "old")[:2]


def test_a_copy_gets_the_configs_of_records_and_keeps_those_of_its_own_cluster():
    own = {
        "min.insync.replicas": "3",
        "confluent.tier": "1",
        "segment.bytes": "14",
        "min.cleanable.dirty.ratio": "1.0E-4",
    }
    original = Topic("t", UUID(int=1), 1, own, {"retention.ms": "-1"})
    there = copy({"min.insync.replicas": "2", "segment.ms": "5", "min.cleanable.dirty.ratio": "0.0001"})

    assert {"retention.ms": "-1", "segment.ms": None} == topics.config_changes(original, there)
    assert ["confluent.tier=1", "segment.bytes=14"] == topics.configs_for_copy(original)[1]


@pytest.mark.parametrize(
    ("ours", "theirs", "expected"),
    [
        (in_transaction(5, 7 | RESTORED_PRODUCER), in_transaction(5, 7), True),
        (in_transaction(5, 7), in_transaction(5, 8), False),
        (batch_at(4, 2), batch_at(4, 2, padding=1), False),
        (batch_at(4, 2), batch_at(5), False),
        (batch_at(4, 2), build_batch([record(b"4")], base_offset=4, last_offset_delta=1), None),
        (batch_at(4, 2), batch_at(6), None),
    ],
    ids=["renamed producer", "other producer", "other records", "other bounds", "thinned", "removed"],
)
def test_two_batches_differ_only_if_compaction_cannot_explain_it(ours, theirs, expected):
    assert expected is batches.is_same(
        *(batches.fingerprint_at(5, batches_in(each)) for each in (ours, theirs))
    )


def test_batches_with_the_same_size_and_timestamp_differ_if_their_values_do():
    ours, theirs = (batches_in(build_batch([record(value, timestamp=1)])) for value in (b"a", b"b"))

    assert False is batches.is_same(batches.fingerprint_at(0, ours), batches.fingerprint_at(0, theirs))


def test_batches_are_taken_from_the_copys_end_to_the_goal_and_none_across_the_end():
    found = batches_in(batch_at(0, 2) + batch_at(2) + batch_at(7) + batch_at(8) + batch_at(9)[:-1])

    assert (found[1:], 9) == batches.following(found, 2, None)
    assert (found[1:3], 8) == batches.following(found, 2, 5)
    assert ([], 5) == batches.following(batches_in(build_batch((), last_offset_delta=4)), 2, None)
    with pytest.raises(Diverged, match="other records at offset 0"):
        batches.following(found, 1, None)


def test_a_cut_batch_is_none_and_an_old_format_stops_the_topic():
    whole = batch_at(0)

    assert [len(whole)] == [size for size in range(len(whole) + 1) if batches.has_batch(whole[:size])]
    with pytest.raises(Diverged, match="format from before"):
        batches_in(whole[:16] + b"\1" + whole[17:])


def test_holes_are_doubtful_only_after_the_retention_of_tombstones():
    found = batches_in(batch_at(3, 2))

    assert not batches.may_have_missed(found, 3, behind_ms=10, retention_ms=10)
    assert not batches.may_have_missed(found, 2, behind_ms=11, retention_ms=10)
    assert batches.may_have_missed(found, 3, behind_ms=11, retention_ms=10)


def thinned(*kept):
    """Return a batch of the offsets 0 to 2 with these records, each as its offset and value."""
    return build_batch(
        [record(value, key=b"k")._replace(offset=at) for at, value in kept], last_offset_delta=2
    )


@pytest.mark.parametrize(
    ("ours", "theirs", "dropped"),
    [
        (thinned((1, b"a")), batch_at(0, 3), None),
        (thinned((1, b"a"), (2, b"b")), thinned((0, b"c"), (2, b"b")), 1),
        (thinned((1, None), (2, b"b")), thinned((2, b"b")), None),
        (batch_at(0, 3), batch_at(3), 0),
        (marker_at(0, 7, COMMIT) + batch_at(4), batch_at(3), None),
    ],
    ids=["thinned here", "as many others", "a tombstone", "a whole batch", "a marker, and beyond the range"],
)
def test_a_second_reading_finds_the_values_that_only_the_copy_has(ours, theirs, dropped):
    assert dropped == batches.first_dropped(batches_in(ours), batches_in(theirs), 0, 4)


def test_exactly_one_row_of_the_table_matches_each_combination():
    for values in itertools.product(Kind, Position, Movement, Choice):
        rows = [row for row in offsets.TABLE if all(each in row[at] for at, each in enumerate(values))]

        assert 1 == len(rows), values


def test_no_row_sets_an_offset_outside_the_scope_or_in_a_promoted_topic_without_a_choice():
    setting = [row for row in offsets.TABLE if row.verdict.sets_offset]

    assert {(Kind.PROMOTED, Choice.REWIND), (Kind.PROMOTED, Choice.KEEP)} == {
        (kind, choice) for row in setting for kind in row.kinds - {Kind.FOLLOWING} for choice in row.choices
    }


AT = ("t", 0)
UNTOUCHED = "untouched"


def facts_of(source, target, written=(), **more):
    offsets_of = [{} if each is None else {AT: Offset(each)} for each in (source, target)]
    return GroupFacts(*offsets_of, {AT: written}, **more)


@pytest.mark.parametrize(
    ("facts", "extent", "change", "state"),
    [
        (facts_of(5, 5), (0, 9, 0, 9), UNTOUCHED, "copied"),
        (facts_of(5, 2), (0, 9, 0, 9), Offset(5), "behind"),
        (facts_of(5, 2, has_members=True), (0, 9, 0, 9), Offset(5), "in-use"),
        (facts_of(8, None), (0, 9, 0, 6), Offset(6), "behind"),
        (facts_of(8, 6), (0, 9, 0, 6), UNTOUCHED, "behind"),
        (facts_of(8, 8, [8]), (0, 6, 0, 6), UNTOUCHED, "copied"),
        (facts_of(20, 9), (0, 9, 0, 9), UNTOUCHED, "copied"),
        (facts_of(2, 5, [5]), (0, 9, 0, 9), Offset(2), "behind"),
        (facts_of(None, 5, [5]), (0, 9, 0, 9), None, "behind"),
        (facts_of(2, 5, [4]), (0, 9, 0, 9), UNTOUCHED, "ahead"),
        (facts_of(None, 5, [4]), (0, 9, 0, 9), UNTOUCHED, "ahead"),
        (facts_of(2, 5, [5], with_epoch=[AT]), (0, 9, 0, 9), UNTOUCHED, "ahead"),
        (facts_of(2, None), (0, 9, 4, 9), Offset(4), "behind"),
        (facts_of(2, 4), (0, 9, 4, 9), UNTOUCHED, "skipping"),
        (facts_of(2, 2), (4, 9, 4, 9), UNTOUCHED, "copied"),
    ],
)
def test_an_offset_stays_within_its_copy_and_falls_only_if_the_mirror_wrote_it(facts, extent, change, state):
    scope = Scope({AT: Extent(*extent)}, {})

    assert change == offsets.judge("g", facts, scope).changes.get(AT, UNTOUCHED)
    assert state == offsets.judge("g", facts, scope).report.state


@pytest.mark.parametrize(
    ("facts", "produced_to", "state"),
    [
        (facts_of(5, 5), [], "copied"),
        (facts_of(7, 5, had_members=True), ["t"], "behind"),
        (facts_of(2, 5), [], "ahead"),
        (facts_of(None, 5), [], "ahead"),
        (facts_of(2, 5, had_members=True), [], "promoted"),
        (facts_of(2, 5), ["t"], "promoted"),
    ],
)
def test_an_offset_in_a_promoted_topic_is_never_changed_and_may_go_on_at_the_target(
    facts, produced_to, state
):
    scope = Scope({AT: Extent(0, 9, 0, 9)}, {}, ["t"], produced_to)

    report = offsets.judge("g", facts, scope).report

    assert ({}, state, state in ("ahead", "behind")) == (
        offsets.judge("g", facts, scope).changes,
        report.state,
        bool(report.reason),
    )


@pytest.mark.parametrize(
    ("mark", "extent", "state", "lag", "reason"),
    [
        (f"following old {ID}", (0, 9, 0, 9), "following", 0, ""),
        (f"following old {ID}", (0, 9, 0, 7), "following", 4, "no mirror has fetched it for 999 s"),
        (f"following old {ID}", (0, 7, 0, 9), "stopped", None, "partition 0: the source has lost records"),
        (f"following old {ID}", None, "following", None, "a partition has no responding leader"),
        (
            f"closing old {ID}",
            (0, 9, 0, 9),
            "closing",
            0,
            "its promotion did not finish. Run the promotion again",
        ),
        (
            f"closing old {ID}",
            (0, 9, 0, 7),
            "closing",
            4,
            "the source has grown by 4 offsets since the interrupted",
        ),
        (
            "closing old earlier",
            (0, 9, 0, 9),
            "closing",
            None,
            "the source has deleted it, and created it again",
        ),
        (f"promoted old {ID} 18", (0, 9, 0, 50), "promoted", 0, ""),
        (
            f"promoted old {ID} 10",
            (0, 9, 0, 50),
            "promoted",
            8,
            "the source has grown by 8 offsets since the promotion",
        ),
        (f"promoted old {ID} 20", (0, 9, 0, 50), "promoted", None, "the source has other records"),
        ("promoted old earlier 18", (0, 9, 0, 9), "promoted", 18, "it was recreated"),
    ],
)
def test_a_copy_is_compared_with_its_source_in_every_state(mark, extent, state, lag, reason):
    there = copy({MIRROR_SOURCE: mark})
    extents = dict.fromkeys(ORIGINAL.tps, Extent(*extent)) if extent else {}
    facts = TopicFacts(topics.judge(ORIGINAL, there, "old"), ORIGINAL, there, extents, Freshness(1000, 1000))

    report = reports.topic_report("t", facts, 1_000_000)

    assert (state, lag, reason) == (report.state, report.lag, report.reason[: len(reason) or None])


def test_a_groups_offsets_are_compared_with_the_times_of_the_copies_that_may_hold_its_results():
    copies = {
        "t": Copied(caught_up_ms=10, was_lagging=True, transaction_ms=None),
        "idle": Copied(caught_up_ms=10, was_lagging=False, transaction_ms=None),
        "lagging": Copied(caught_up_ms=10, was_lagging=True, transaction_ms=None),
        "older": Copied(caught_up_ms=10, was_lagging=False, transaction_ms=5),
        "fitting": Copied(caught_up_ms=40, was_lagging=False, transaction_ms=25),
        "newer": Copied(caught_up_ms=40, was_lagging=False, transaction_ms=35),
    }

    report = group_report("g", {AT: Written(5, 5, changed_ms=20, read_ms=30, is_capped=False)}, copies, 7030)

    assert (7, ["lagging", "older"], ["newer"]) == (report.age_seconds, report.ahead_of, report.behind)


async def test_an_entry_without_a_committed_offset_does_not_hide_that_a_group_is_ahead_of_a_topic():
    entry = msgspec.json.encode(Written(5, 5, changed_ms=20, read_ms=30, is_capped=False)).decode()
    committed = {
        "g": {AT: groups.Committed(5, "", -1)},
        f"{PREFIX}g": dict.fromkeys([AT, ("results", 0)], groups.Committed(5, entry, -1)),
    }

    async def call(ask, group=None):
        listed = [ListedGroup(group_id=name) for name in committed]
        return listed if ask is groups.list_groups else committed[group]

    copies = dict.fromkeys(["t", "results"], Copied(caught_up_ms=10, was_lagging=True, transaction_ms=None))

    [report] = await _group_reports(SimpleNamespace(call=call), Selection(), copies, 7030)

    assert ["results"] == report.ahead_of


@pytest.mark.parametrize("pattern", [r".*\.customers", ".*internal", "a|b", "^a$", "[^a]*", "a b", "a.+"])
def test_a_regular_expression_is_no_pattern_for_topics(pattern):
    with pytest.raises(WrongPattern, match="Use a shell pattern"):
        selection.topic_patterns([f"orders,{pattern}"])


def test_a_list_is_split_at_its_commas_outside_brackets():
    assert ["a", "b*", "[c,d]", ""] == selection.topic_patterns(["a, b*,", "[c,d]", ""])


def test_an_exclusion_that_would_match_more_as_a_regular_expression_is_named_or_refused():
    [warning] = Selection(excluded=["app.*"]).warnings(["app.a", "apple"], [])

    assert "--exclude 'app.*' does not match apple" in warning
    with pytest.raises(WrongPattern, match="does not match console-1"):
        Selection(excluded_groups=["console-.*"]).warnings([], ["console-1"])


@pytest.mark.parametrize("group", ["a b", "a,b", "a*", "[a]", "it's"])
def test_the_option_that_a_refusal_names_excludes_that_group_alone(group):
    _, value = shlex.split(selection.option_for(selection.EXCLUDE_GROUP, group))
    chosen = Selection(excluded_groups=selection.split([value]))

    assert [group] == [each for each in (group, "a", "b", "ab") if not chosen.has_group(each)]


def test_a_share_group_without_lag_starts_at_the_end():
    assert [2300, 2000, 2000] == [share_start(2000, lag, 2300).offset for lag in (0, 50, None)]


def test_a_record_with_too_many_groups_fits_a_config_and_leaves_the_rest_unchecked():
    at_source = AtSource({AT: 1}, is_complete=True)
    names = [f"group-{number}" for number in range(promotion_record.GROUPS_MAX + 1)]
    patterns = ["x" * (promotion_record.PATTERN_BYTES_MAX - 4)]

    full, over = (
        promotion_record.renewed(
            {"t": Record({}, patterns)}, dict.fromkeys(some, RecordedGroup(at_source, ["t"])), ["t"]
        )["t"]
        for some in (names[:-1], names)
    )

    assert len(str(full)) < 2**15
    crowded = promotion_record.with_names({"t": full}, dict.fromkeys(names[:400], Record()))["t"]
    assert (True, False) == (len(str(crowded)) < 2**15, crowded.has_all_names)
    assert [Movement.NONE, Movement.UNKNOWN] == [over.movement("t", names[at], at_source) for at in (0, -1)]
    assert Movement.MOVED is full.movement("t", names[-1], at_source)


@pytest.mark.parametrize(("count", "has_all"), [(promotion_record.NAMES_MAX, True), (2000, False)])
def test_the_names_in_all_records_are_bounded_and_the_oldest_stay(count, has_all):
    first = promotion_record.with_names({"z-deleted": Record(), "z-kept": Record()}, {})
    new = {f"topic-{number}": Record() for number in range(count - 2)}

    records = promotion_record.with_names(new, {"z-kept": first["z-kept"]}).values()

    assert {has_all} == {each.has_all_names for each in records}
    assert sum(len(each.names) for each in records) <= 8 * promotion_record.ALL_NAMES_MAX
    assert ["z-deleted"] == promotion_record.promoted_before(records, ["z-deleted", "unknown"])

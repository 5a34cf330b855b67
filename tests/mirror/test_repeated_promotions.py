"""A topic that is deleted at the target and promoted again, whose writers must skip no input, and the dry run."""

import json
import re

import pytest

from kbroker.client.admin import topics_and_configs
from kbroker.client.errors import ClientError
from kbroker.config.topic_state import MIRROR_GROUPS
from kbroker.mirror import promotion_record
from tests.support.mirrors import commit, consumer, join, paste, run, states, values

pytestmark = pytest.mark.slow


def move(old, new, mirror, *stages):
    """Promote the input `t` and the output `results`, and let the group `g` go on from 2 to 8 at the target."""
    old.produce("t", *"abcdefghi")
    old.produce("results", *"ab")
    commit(old, "g", 2)
    for topic in stages or ["*"]:
        mirror("promote", "--topic", topic)
    new.produce("results", *"cdefgh")
    commit(new, "g", 8, leader_epoch=0)


def offset_of(broker, group="g"):
    return broker.committed_offsets(group)["t", 0]


@pytest.mark.parametrize("stages", [[], ["t", "results"], ["results", "t"]])
@pytest.mark.parametrize(("option", "offset"), [("--rewind-group", 2), ("--keep-group", 8)])
def test_a_writer_that_has_run_only_at_the_target_needs_a_choice(old, new, mirror, stages, option, offset):
    move(old, new, mirror, *stages)
    new.delete_topic("results")

    for selection in [], ["--topic", "results"], ["--exclude-group", "g"]:
        for command in ["status", "--check"], ["promote", "--dry-run"], ["promote"]:
            assert "a second promotion of results" in mirror(*command, *selection, code=1).stderr
    mirror("promote", "--exclude-group", "g", "--rewind-group", "g", code=1)
    assert ("following", {"g": "undecided"}) == (states(mirror)["results"], states(mirror, "group"))
    mirror("promote", option, "g")
    assert offset == offset_of(new)
    mirror("status", "--check")


def test_a_writer_that_the_source_lacks_is_rewound_by_the_proposed_command(old, new, mirror):
    move(old, new, mirror)
    run(new, "consume", "t", "--group", "new app", "--stop-at-end")
    run(old, "group", "delete", "g")
    new.delete_topic("results")

    paste(mirror("promote", code=1))
    mirror("promote", "--rewind-group", "g,new app")

    assert [0, 0] == [offset_of(new), offset_of(new, "new app")]


def test_a_refusal_for_one_group_rewinds_no_other_and_stays_short(old, new, mirror):
    move(old, new, mirror)
    for number in range(8):
        commit(new, f"other-{number}", 1, leader_epoch=0)
    new.delete_topic("results")

    refusal = mirror("promote", "--rewind-group", "g", code=1).stderr

    assert (8, 8) == (offset_of(new), refusal.count("\n  "))
    assert "and 3 more groups" in refusal
    assert "--exclude-group" not in refusal
    mirror("promote", "--rewind-group", "g", "--keep-group", "other-*", "--exclude-group", "other-1")


def test_a_move_whose_topics_are_all_deleted_needs_no_option_beside_the_groups_of_other_topics(
    old, new, mirror
):
    old.produce("unread", "a")
    move(old, new, mirror)
    new.produce("own", "a")
    commit(new, "neighbour", 1, "own")
    for topic in "t", "results":
        new.delete_topic(topic)

    assert "warning" not in mirror("promote").stderr
    assert (2, ["a", "b"]) == (offset_of(new), values(new, "results"))


@pytest.mark.parametrize("subcommand", ["force", "copy"])
def test_a_promotion_without_a_comparison_records_its_names_and_proposes_each_reset(
    old, new, mirror, subcommand
):
    def open_results():
        if subcommand == "copy":
            return mirror("copy", "--topic", "results")
        mirror("follow", "--once")
        rehearsed = run(new, "mirror", "promote", "--force", "--dry-run")
        assert "results\tfollowing" in rehearsed.stdout
        return run(new, "mirror", "promote", "--force", "--topic", "results", "--exclude-group", "g")

    old.produce("t", *"abc")
    commit(old, "g", 1)
    mirror("promote")
    commit(new, "g", 3, leader_epoch=0)
    old.produce("results", "a")
    assert "warning" not in open_results().stderr
    new.delete_topic("results")

    result = open_results()

    if subcommand == "copy":
        assert "promote again with --rewind-group g\n" in result.stderr
        assert "reset-offsets" not in result.stderr
        mirror("promote", "--rewind-group", "g")
    else:
        assert re.search("offsets at the earlier promotion.*\n.*up to 3 records and duplicate", result.stderr)
        assert ["reset-offsets"] == paste(result)
    assert (1 if subcommand == "copy" else 0, "promoted") == (offset_of(new), states(mirror)["results"])


@pytest.mark.parametrize("cause", ["older", "overflowed"])
def test_a_record_that_may_lack_the_name_only_warns(old, new, mirror, monkeypatch, cause):
    if cause == "overflowed":
        monkeypatch.setattr(promotion_record, "NAMES_MAX", 1)
    move(old, new, mirror, "t", "results")
    if cause == "older":
        run(new, "topic", "alter", "t", "--config", f'{MIRROR_GROUPS}={{"unchecked":["*"]}}')
    new.delete_topic("results")

    said = mirror("promote").stderr

    assert "warning: there is no record of whether results had an earlier promotion" in said
    assert "with --rewind-group: g\n" in said


def test_a_first_promotion_that_has_opened_only_some_topics_is_finished_without_a_choice(
    old, mirror, monkeypatch
):
    async def fail_to_open(cluster, changes, alter=topics_and_configs.alter_topics):
        if MIRROR_GROUPS in changes.get("u", ()):
            raise ClientError("interrupted")
        await alter(cluster, changes)

    for topic in "t", "u":
        old.produce(topic, "a")
    commit(old, "g", 1)
    with monkeypatch.context() as patched:
        patched.setattr(topics_and_configs, "NAMES_PER_REQUEST", 1)
        patched.setattr(topics_and_configs, "alter_topics", fail_to_open)
        mirror("promote", code=1)

    assert {"t": "promoted", "u": "closing"} == states(mirror)
    assert "open for writing: u\n" == mirror("promote").stdout


def test_each_advice_to_delete_counts_the_records_that_only_the_target_has(old, new, mirror):
    move(old, new, mirror)
    run(new, "topic", "alter", "results", "--partitions", 2)
    new.produce("results", "in an added partition", partition=1)
    new.produce("t", *"xyz")
    old.produce("results", "late")

    assert "saved up to 7 records stored only on the target" in mirror("copy", code=1).stderr
    said = mirror("promote", code=1).stderr
    assert "delete results at the target, after you have saved up to 7 records" in said
    assert re.search(
        r"(?s)Never .* earlier stage.*--exclude.*unchanged topics \(t\), delete only .* saved up to 3 records",
        said,
    )


def test_a_rehearsed_stage_gets_no_advice_to_delete_the_earlier_stage(old, new, mirror):
    move(old, new, mirror, "t", "results")
    new.produce("t", *"xyz")
    old.produce("results", "late")

    said = mirror("promote", "--topic", "results", code=1).stderr
    assert (True, False) == ("delete results at the target" in said, "unchanged topics" in said)
    assert "topics that this command does not select" in said

    new.delete_topic("results")
    for selection in [], ["--topic", "results"]:
        said = mirror("promote", *selection, code=1).stderr
        assert (True, False) == ("--keep-group g" in said, "delete " in said.lower())


def test_a_refusal_has_a_line_of_facts_for_each_and_every_advice_once_with_the_safe_way_first(
    old, new, mirror
):
    move(old, new, mirror)
    commit(new, "h", 8, leader_epoch=0)
    for topic, group in ("t", "g"), ("results", "h"):
        old.produce(topic, "late")
        commit(old, group, 3)

    for command in ["promote"], ["status", "--check"]:
        *facts, exclusion, simple, choice = re.findall("\n  (.*)", mirror(*command, code=1).stderr)

        assert ["results", "t", "g:", "h:"] == [line.split()[2] for line in facts]
        assert [] == [line for line in facts if "--" in line or len(line) > 120]
        assert "delete results, t at the target" in simple
        assert ("--exclude" in exclusion, "--rewind-group" in choice) == (True, True)


def test_a_second_promotion_names_an_output_that_stays_and_warns_of_the_readers_of_a_deleted_topic(
    old, new, mirror
):
    old.produce("ledger", "a")
    old.create_topic("results")
    commit(old, "books", 0, "results")
    move(old, new, mirror)
    new.produce("ledger", *"bcde")
    new.delete_topic("results")

    assert "delete " not in mirror("promote", code=1).stderr.lower()
    for options in ["--dry-run"], []:
        said = mirror("promote", "--rewind-group", "g", *options).stderr
        assert "has rewound these groups: books. If they wrote to a topic that was kept (ledger)" in said


@pytest.mark.parametrize(("partitions", "offset", "doubled"), [(1, 5, []), (2, 3, ["4"])])
def test_a_proposed_offset_that_is_only_a_bound_names_its_cost(old, new, mirror, partitions, offset, doubled):
    def work(broker, count):
        for index in range(partitions):
            broker.produce("t", *"a" * count, partition=index)
        run(broker, "group", "reset-offsets", "g", "--topic", "t", "--to", "end", "--execute")

    old.produce("results", "a")
    old.create_topic("t", partitions=partitions)
    work(old, 5)
    mirror("promote")
    work(new, 2)
    work(old, 3)

    refusal = mirror("promote", "--exclude", "t", "--rewind-group", "g", code=1)
    paste(refusal)

    assert (offset, doubled) == (offset_of(new), re.findall(r"lower bounds.* up to (\d+)", refusal.stderr))


def test_a_dry_run_shows_both_sides_and_changes_nothing(old, new, mirror):
    move(old, new, mirror)
    old.produce("results", "late")
    old.produce("next", *"abc")
    commit(old, "reader", 1, "next")

    result = mirror("promote", "--dry-run", "--rewind-group", "g", code=1)

    assert [
        ["topic", "next", "-", "3", "0", "new"],
        ["topic", "results", "-", "1", "6", "refused"],
        ["topic", "t", "-", "0", "0", "promoted"],
        ["group", "g", "t-0", "2", "8", "rewound"],
        ["group", "reader", "next-0", "1", "-", "behind"],
    ] == [line.split("\t") for line in result.stdout.splitlines()]
    options = ["--dry-run", "--rewind-group", "g", "--exclude", "results", "-o", "json"]
    assert [] == json.loads(mirror("promote", *options).stdout)["obstacles"]
    assert (["results", "t"], 8) == (sorted(new.topics()), offset_of(new))


def test_a_dry_run_names_the_clients_that_still_use_the_source(old, mirror):
    old.create_topic("t")
    with consumer(old, "g") as member:
        join(member)

        assert "the group g has members at the source" in mirror("promote", "--dry-run", code=1).stderr

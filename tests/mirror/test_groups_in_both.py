"""Groups that have run in both clusters, the record of their promotion, and the topics that belong to them."""

import json
import re
import shlex

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer

from kbroker.client.admin import topics_and_configs
from kbroker.client.resending.receipts import topic_of
from kbroker.mirror import marks
from kbroker.protocol.messages.configs import AlterConfigsRequest, AlterConfigsResource
from tests.support.mirrors import commit, consumer, join, paste, run, start_share_group
from tests.support.raw_client import RawClient, address_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def mirror(mirror):
    """The mirror, which checks that a dry run and `status --check` foretell the outcome of each promotion."""

    def groups_in(result):
        return re.findall(r"^  the group (.*?): ", result.stderr, re.MULTILINE)

    def checked(subcommand, *words, code=0):
        earlier = []
        if subcommand == "promote":
            earlier.append(mirror(subcommand, "--dry-run", *words, code=code))
            if not {"--rewind-group", "--keep-group"} & {*words}:
                earlier.append(mirror("status", "--check", *words, code=code))
        result = mirror(subcommand, *words, code=code)
        assert [groups_in(result)] * len(earlier) == list(map(groups_in, earlier))
        return result

    return checked


def go_on(broker, offset, topic="t", group="g"):
    commit(broker, group, offset, topic, leader_epoch=0)


def promote_at(old, mirror, offset, topics=("t",), group="g"):
    for topic in topics:
        old.produce(topic, *"abcdefghi")
        commit(old, group, offset, topic)
    return mirror("promote")


@pytest.mark.parametrize(("option", "offset"), [("--rewind-group", 3), ("--keep-group", 8)])
def test_a_group_that_has_run_in_both_clusters_is_refused_until_one_choice_is_made(
    old, new, mirror, option, offset
):
    promote_at(old, mirror, 2, group="my app")
    go_on(new, 8, group="my app")
    mirror("promote")
    commit(old, "my app", 3)
    new.restart()

    refusal = mirror("promote", code=1).stderr

    assert "in t-0 it is at 8 on the target and at 3 on the source. It ran on both. A" in refusal
    assert re.search(
        "repeats up to 5 records\n.*--rewind-group .* Otherwise, promote with --keep-group", refusal
    )
    assert "delete all topics" not in refusal
    mirror("status", "--check", code=1)
    mirror("promote", *shlex.split(re.search(f"{option} '.*?'", refusal)[0]))
    assert {("t", 0): offset} == new.committed_offsets("my app")
    go_on(new, 9, group="my app")
    assert "not be checked" not in mirror("promote").stderr + mirror("status", "--check").stderr
    commit(old, "my app", 4)
    mirror("promote", code=1)


@pytest.mark.parametrize(("option", "expected"), [("--rewind-group", [6, 2]), ("--keep-group", [6, 8])])
def test_a_move_in_one_topic_counts_for_all_and_either_choice_ends_a_lag(old, new, mirror, option, expected):
    promote_at(old, mirror, 2, ["t", "u"])
    go_on(new, 8, "u")
    commit(old, "g", 6)

    assert "in u-0 it is at 8 on the target and at 2" in mirror("promote", code=1).stderr
    mirror("promote", option, "g")
    assert expected == [new.committed_offsets("g")[each, 0] for each in "tu"]
    mirror("status", "--check")


@pytest.mark.parametrize("is_staged", [False, True])
def test_a_move_is_found_after_its_topic_is_copied_anew(old, new, mirror, is_staged):
    if is_staged:
        for topic in "t", "u":
            old.produce(topic, *"abcdefghi")
            commit(old, "g", 2, topic)
        mirror("promote", "--topic", "u")
    promote_at(old, mirror, 2, [] if is_staged else ["t", "u"])
    go_on(new, 8, "u")
    commit(old, "g", 3)
    new.delete_topic("t")

    assert "in u-0 it is at 8 on the target and at 2" in mirror("promote", code=1).stderr
    mirror("promote", "--rewind-group", "g")
    assert {("t", 0): 3, ("u", 0): 2} == new.committed_offsets("g")


def test_a_group_may_go_on_at_the_source_in_topics_that_were_not_promoted(old, new, mirror):
    for topic in "t", "later":
        old.produce(topic, *"abc")
        commit(old, "g", 1, topic)
    mirror("promote", "--topic", "t")
    go_on(new, 3)
    commit(old, "g", 2, "later")

    assert "not be checked" not in mirror("promote").stderr
    assert {("t", 0): 3, ("later", 0): 2} == new.committed_offsets("g")


def test_a_share_group_that_has_run_in_both_clusters_is_rewound(old, new, mirror):
    old.produce("t", *"abcdefghi")
    start_share_group(old, "g", 2)
    mirror("promote")
    start_share_group(new, "g", 8)
    start_share_group(old, "g", 3)

    assert "it is at 8 on the target and at 3 on the source" in mirror("promote", code=1).stderr
    mirror("promote", "--rewind-group", "g")
    assert {("t", 0): 3} == new.committed_offsets("g")


def share_lag(broker):
    return int(run(broker, "group", "describe", "g").stdout.split()[4])


def finish_all_jobs_but(broker, offset):
    options = {"group.id": "g", "share.acknowledgement.mode": "explicit"}
    worker = ShareConsumer({"bootstrap.servers": broker.bootstrap_servers, **options})
    run(broker, "config", "set", "group", "g", "kbroker.share.retry.backoff.ms=15000")
    worker.subscribe(["t"])
    for job in eventually(lambda: list(worker.poll(0.1))):
        worker.acknowledge(job, AcknowledgeType.RELEASE if job.offset() == offset else AcknowledgeType.ACCEPT)
    worker.commit_sync()
    worker.close()
    assert 1 == share_lag(broker)


def test_the_jobs_behind_an_unfinished_one_count_in_both_clusters_and_are_rewound(old, new, mirror):
    old.produce("t", *"abcdefghi")
    start_share_group(old, "g", 2)
    mirror("promote")
    finish_all_jobs_but(new, 2)
    assert "has consumed further on the target cluster" in mirror("promote").stderr
    finish_all_jobs_but(old, 2)

    assert (
        "at 2 (with some later records already processed) on the target and at 2 on the source"
        in mirror("promote", code=1).stderr
    )
    mirror("promote", "--rewind-group", "g")

    assert 7 == share_lag(new)
    mirror("status", "--check")


@pytest.mark.parametrize("start", [6, 8])
def test_a_rewind_to_records_that_the_target_has_deleted_is_refused(old, new, mirror, start):
    promote_at(old, mirror, 2)
    go_on(new, 8)
    commit(old, "g", 3)
    run(new, "topic", "delete-records", "t", "--before", start, "--yes")

    assert "It ran on both. A" in mirror("promote", code=1).stderr
    assert f"would miss {start - 3} offsets" in mirror("promote", "--rewind-group", "g", code=1).stderr
    new.delete_topic("t")
    mirror("promote", "--rewind-group", "g")
    assert {("t", 0): 3} == new.committed_offsets("g")


@pytest.mark.parametrize("selection", [("--topic", "results"), ("--exclude", "t")])
def test_a_writer_whose_input_is_not_selected_is_named_and_its_rewind_is_refused(old, new, mirror, selection):
    old.produce("results", "a")
    promote_at(old, mirror, 2)
    go_on(new, 8)
    assert "in both clusters" not in mirror("promote", *selection).stderr
    commit(old, "g", 3)

    assert "the group g has run in both clusters, in t" in mirror("promote", *selection).stderr
    assert "in both clusters" not in mirror("promote", *selection, "--keep-group", "g").stderr
    new.delete_topic("results")
    assert "a second promotion of results" in mirror("promote", *selection, code=1).stderr
    paste(mirror("promote", *selection, "--rewind-group", "g", code=1))
    mirror("promote", *selection, "--rewind-group", "g")
    assert {("t", 0): 3} == new.committed_offsets("g")


def test_a_rewind_does_not_pass_over_a_partition_that_was_added_at_the_target(old, new, mirror):
    promote_at(old, mirror, 2)
    run(new, "topic", "alter", "t", "--partitions", 2)
    new.produce("t", "own", partition=1)
    run(new, "group", "reset-offsets", "g", "--to", "end", "--topic", "t", "--execute")

    paste(mirror("promote", "--rewind-group", "g", code=1))
    mirror("promote", "--rewind-group", "g")

    assert {("t", 0): 2, ("t", 1): 0} == new.committed_offsets("g")


def test_a_share_group_with_jobs_behind_an_unfinished_one_is_found_outside_the_selection(old, new, mirror):
    old.produce("results", "a")
    old.produce("t", *"abcdefghi")
    start_share_group(old, "g", 2)
    mirror("promote")
    finish_all_jobs_but(new, 2)
    finish_all_jobs_but(old, 2)

    assert "run in both clusters" in mirror("promote", "--topic", "results").stderr
    paste(mirror("promote", "--topic", "results", "--rewind-group", "g", code=1))
    mirror("promote", "--topic", "results", "--rewind-group", "g")
    assert 7 == share_lag(new)


@pytest.mark.parametrize("kind", ["the target's own", "deleted at the source", "written at both"])
def test_a_rewind_does_not_pass_over_records_that_only_the_target_has(old, new, mirror, kind):
    promote_at(old, mirror, 2, ["t"] if kind == "the target's own" else ["t", "u"])
    new.produce("u", *"xyz")
    go_on(new, 3 if kind == "the target's own" else 12, "u")
    options = ["--rewind-group", "g"]
    if kind == "deleted at the source":
        old.delete_topic("u")
    elif kind == "written at both":
        old.produce("u", *"jkl")
        commit(old, "g", 12, "u")
        options += ["--exclude", "u"]

    paste(mirror("promote", *options, code=1))
    mirror("promote", *options)

    assert (9 if kind == "written at both" else 0) == new.committed_offsets("g")["u", 0]


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_rewind_goes_to_the_start_where_the_source_has_no_offset(old, new, mirror, is_deleted):
    old.produce("u", *"abc")
    promote_at(old, mirror, 2)
    go_on(new, 3, "u")
    commit(old, "g", 3)
    if is_deleted:
        run(new, "topic", "delete-records", "u", "--before", 3, "--yes")
        assert "would miss 3 offsets" in mirror("promote", "--rewind-group", "g", code=1).stderr
    else:
        mirror("promote", "--rewind-group", "g")
        assert {("t", 0): 3, ("u", 0): 0} == new.committed_offsets("g")


def test_a_group_that_is_reset_by_hand_to_deleted_records_is_refused_if_it_has_moved(old, new, mirror):
    old.produce("results", "a")
    promote_at(old, mirror, 2)
    run(new, "topic", "delete-records", "t", "--before", 6, "--yes")
    mirror("promote")
    for broker in old, new:
        commit(broker, "g", 3)

    for options in [], ["--topic", "results", "--rewind-group", "g"]:
        assert "would miss 3 offsets" in mirror("promote", *options, code=1).stderr
    mirror("promote", "--keep-group", "g")
    mirror("promote")


def test_a_group_that_has_moved_and_is_further_only_in_an_added_partition_is_refused(old, new, mirror):
    promote_at(old, mirror, 2)
    run(new, "topic", "alter", "t", "--partitions", 2)
    new.produce("t", "own", partition=1)
    run(new, "group", "reset-offsets", "g", "--to", "end", "--topic", "t:1", "--execute")
    mirror("promote")
    commit(old, "g", 3)

    assert "advanced in t-1, which exists only at the target" in mirror("promote", code=1).stderr
    mirror("promote", "--keep-group", "g")
    mirror("promote")


def test_a_group_that_has_moved_and_is_further_only_in_a_topic_of_the_target_is_refused(old, new, mirror):
    promote_at(old, mirror, 2)
    new.produce("u", *"xyz")
    go_on(new, 3, "u")
    mirror("promote")
    for broker in old, new:
        commit(broker, "g", 3)

    assert "advanced in u-0, which exists only at the target" in mirror("promote", code=1).stderr
    said = mirror("promote", "--exclude", "u").stderr
    assert re.search("run in both clusters, in u, .*again with --rewind-group g", said)
    paste(mirror("promote", "--exclude", "u", "--rewind-group", "g", code=1))
    assert {("t", 0): 3, ("u", 0): 0} == new.committed_offsets("g")


@pytest.mark.parametrize("is_share", [False, True])
def test_a_rewind_does_not_leave_a_deleted_group_without_offsets(old, new, mirror, is_share):
    old.produce("results", "a")
    old.produce("t", *"abc")
    (start_share_group if is_share else commit)(old, "g", 2)
    mirror("promote")
    run(new, "group", "delete", "g")
    options = ["--topic", "results", "--rewind-group", "g"]

    refusal = mirror("promote", *options, code=1)

    assert "in t-0 it has no offset" in refusal.stderr
    if is_share:
        options += ["--topic", re.search("Select (.) too", refusal.stderr)[1]]
    else:
        paste(refusal)
    mirror("promote", *options)
    assert {("t", 0): 2} == new.committed_offsets("g")


def test_a_rewind_names_the_inputs_that_the_target_does_not_show(old, mirror):
    promote_at(old, mirror, 2)
    old.produce("u", "a")
    commit(old, "g", 1, "u")

    said = mirror("promote", "--topic", "t", "--rewind-group", "g").stderr

    assert (
        "the group g is not rewound in u, because those topics do not exist on the target or are hidden from this user"
        in said
    )


def test_a_kept_group_without_traces_of_a_consumer_stays_accepted(old, mirror):
    promote_at(old, mirror, 2)
    commit(old, "g", 1)

    mirror("promote", "--keep-group", "g")

    mirror("status", "--check")


@pytest.mark.parametrize("subcommand", ["force", "copy"])
def test_a_promotion_without_a_comparison_records_the_offsets_that_were_copied(old, new, mirror, subcommand):
    old.produce("t", *"abcdefghi")
    commit(old, "g", 2)
    if subcommand == "force":
        mirror("follow", "--once")
        run(new, "mirror", "promote", "--force")
    else:
        mirror("copy")
    go_on(new, 8)
    assert "not be checked" not in mirror("promote").stderr
    commit(old, "g", 3)

    assert "It ran on both. A" in mirror("promote", code=1).stderr


@pytest.mark.parametrize("cause", ["promoted by an earlier version", "excluded", "expired"])
def test_a_group_without_a_record_is_named_as_not_checked_until_it_is_kept(
    old, new, mirror, monkeypatch, cause
):
    old.produce("t", *"abc")
    commit(old, "g", 1)
    with monkeypatch.context() as patched:
        if cause == "promoted by an earlier version":
            patched.setattr(marks, "set_promoted", lambda target, states, _: marks.set_marks(target, states))
        mirror("promote", *["--exclude-group", "g"] * (cause == "excluded"))
    run(new, "consume", "t", "--group", "g", "--from", "beginning", "--stop-at-end")
    if cause == "expired":
        run(old, "group", "delete", "g")

    assert "the group g could not be checked. It is ahead" in mirror("promote").stderr
    assert [False] == [
        each["is_checked"] for each in json.loads(mirror("promote", "-o", "json").stdout)["groups"]
    ]
    assert "the group g could not be checked. It is ahead" in mirror("status", "--check").stderr
    mirror("promote", "--keep-group", "g")
    assert "not be checked" not in mirror("promote").stderr


def test_tools_that_copy_or_replace_configs_neither_see_nor_drop_the_record(old, new, mirror):
    promote_at(old, mirror, 2)
    assert "kbroker.mirror" not in run(new, "export").stdout + run(new, "topic", "describe", "t").stdout
    with RawClient(address_of(new.bootstrap_servers)) as client:
        resource = AlterConfigsResource(resource_type=topics_and_configs.TOPIC, resource_name="t")
        assert 0 == client.ask(AlterConfigsRequest(resources=[resource]), 2).responses[0].error_code
    go_on(new, 8)
    commit(old, "g", 3)

    mirror("promote", code=1)


def test_a_choice_that_cannot_be_made_changes_nothing_and_names_its_cause(old, new, mirror):
    promote_at(old, mirror, 2)
    go_on(new, 8)
    commit(old, "g", 3)

    assert (
        "both match the group g"
        in mirror("promote", "--rewind-group", "g", "--keep-group", "*", code=1).stderr
    )
    assert (
        "--rewind-group 'typo' matches nothing" in mirror("promote", "--rewind-group", "typo", code=1).stderr
    )
    assert "it is not rewound" in mirror("promote", "--rewind-group", "g", "--exclude-group", "g").stderr
    assert "need the source" in run(new, "mirror", "promote", "--force", "--keep-group", "g", code=2).stderr
    run(new, "consume", "t", "--group", "own", "--from", "beginning", "--stop-at-end")
    assert (
        "group own: the source has no offsets for this group"
        in mirror("promote", "--rewind-group", "own", code=1).stderr
    )
    with consumer(new, "g") as member:
        join(member)
        assert "it has members at the target" in mirror("promote", "--rewind-group", "g", code=1).stderr
    assert {("t", 0): 8} == new.committed_offsets("g")


def test_the_receipts_and_changelogs_that_a_selection_leaves_behind_are_named(old, new, mirror):
    def named(result):
        return re.findall(r"left behind .*?topic=([\w.-]+)", result.stderr)

    own = [topic_of("my_jobs"), "app-counts-changelog"]
    for topic in "t", *own, topic_of("stranger"), "stranger-counts-changelog":
        old.produce(topic, "a")
    start_share_group(old, "my_jobs", 1)
    commit(old, "app", 1)

    assert own == named(mirror("follow", "--once", "--topic", "t")) == named(mirror("status", "--topic", "t"))
    assert [] == named(mirror("follow", "--once"))
    assert own == named(run(new, "mirror", "promote", "--force", "--topic", "t"))
    assert own == named(mirror("promote", "--topic", "t"))
    mirror("promote", "--topic", own[0])
    assert own[1:] == named(mirror("promote", "--topic", "t"))

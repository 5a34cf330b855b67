"""Migrations that are given up and tried again, groups that go back, and a source that is lost."""

import json
import re
import shutil

import pytest
from confluent_kafka import Producer

from kbroker.client.admin import topics_and_configs
from kbroker.client.errors import ClientError
from kbroker.errors import ErrorCode, KafkaError
from kbroker.mirror import following, history, marks, promotion, written_offsets
from kbroker.mirror.offset_writer import OffsetWriter
from kbroker.mirror.side import SideError
from tests.support.inside import Broker
from tests.support.mirrors import (
    begin,
    commit,
    metrics,
    paste,
    run,
    start_share_group,
    states,
    transactional,
    values,
)
from tests.support.peers import free_ports
from tests.support.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.slow


def offset_of(broker, group):
    return broker.committed_offsets(group).get(("t", 0))


def interrupt(monkeypatch, owner, name, command, *, after=True):
    """Run a command that ends with an error at a call of this function."""
    work = getattr(owner, name)

    async def fail(*arguments):
        if after:
            await work(*arguments)
        raise ClientError("interrupted")

    with monkeypatch.context() as patched:
        patched.setattr(owner, name, fail)
        assert "interrupted" in command(code=1).stderr


@pytest.mark.parametrize("state", ["promoted", "closing"])
def test_a_second_promotion_refuses_a_topic_whose_source_has_gone_on_until_it_is_copied_anew(
    old, new, mirror, monkeypatch, state
):
    old.produce("t", "a")
    if state == "promoted":
        mirror("promote")
    else:
        interrupt(monkeypatch, marks, "set_marks", lambda code: mirror("promote", code=code))
    old.produce("t", "b", "c")
    old.produce("other", "d")

    assert (
        f"the topic t ({state}): the source has grown by 2 offsets since" in mirror("promote", code=1).stderr
    )
    assert ({"t": state, "other": "following"}, 2) == (states(mirror), mirror.status()["t"]["lag"])
    mirror("follow", "--once", code=1)
    mirror("status", "--check", code=1)
    new.delete_topic("t")
    mirror("promote")
    mirror("status", "--check")
    assert ["a", "b", "c"] == values(new)


@pytest.mark.parametrize("is_promoted", [False, True])
def test_equal_ends_do_not_hide_other_records_also_without_a_running_mirror(
    old, new, mirror, tmp_path, is_promoted
):
    old.produce("t", "a")
    old.kill()
    shutil.copytree(old.data_dir, tmp_path / "earlier")
    old.start()
    old.produce("t", "b")
    mirror(*["promote"] if is_promoted else ["follow", "--once"])
    with Broker({"log.retention.ms": -1}, data_dir=tmp_path / "earlier") as restored:
        mirror.origin = restored.bootstrap_servers
        restored.produce("t", "x")

        assert "the source has other records" in mirror("status", "--check", code=1).stderr
        assert "the source has other records" in mirror("promote", code=1).stderr


@pytest.mark.parametrize("offset", [1, 3])
def test_a_second_promotion_names_a_group_that_has_moved_at_the_source(old, new, mirror, offset):
    old.produce("t", "a", "b", "c")
    commit(old, "g", 2)
    mirror("promote")
    commit(old, "g", offset)

    assert f"it is at 2 on the target and at {offset} on the source" in mirror("promote", code=1).stderr
    mirror("promote", "--exclude-group", "g")
    assert 2 == offset_of(new, "g")


@pytest.mark.parametrize(
    ("offset", "remedy"),
    [
        (3, ["reset-offsets"]),
        (None, ["delete-offsets"]),
    ],
)
def test_the_advice_for_a_group_that_differs_in_a_promoted_topic_names_the_one_command_that_helps(
    old, new, mirror, offset, remedy
):
    old.produce("t", "a", "b", "c")
    commit(old, "g", 2)
    mirror("promote")
    run(old, "group", "delete", "g")
    if offset is not None:
        commit(old, "g", offset)

    assert remedy == paste(mirror("promote", code=1))
    mirror("promote")
    assert offset == offset_of(new, "g")


def test_a_second_promotion_names_changed_topics_and_groups_in_one_refusal(old, mirror):
    for topic in "t", "written":
        old.produce(topic, "a", "b")
    commit(old, "g", 1)
    mirror("promote")
    old.produce("written", "c")
    commit(old, "g", 2)

    refusal = mirror("promote", code=1).stderr

    assert ["topic written", "group g"] == re.findall(r"^  the (\w+ \w+)", refusal, re.MULTILINE)


def test_topics_and_groups_that_go_on_at_the_target_do_not_hold_up_the_next_topics(old, new, mirror):
    old.produce("t", "a", "b")
    commit(old, "g", 1)
    mirror("promote")
    new.produce("t", "own")
    commit(new, "g", 3)
    old.produce("next", "c")

    result = mirror("promote")

    assert "open for writing: next\n" == result.stdout
    assert "the group g has consumed further on the target cluster" in result.stderr


@pytest.mark.parametrize("is_forced", [False, True])
def test_a_repeated_promotion_deletes_the_state_that_an_interrupted_one_has_left(
    old, new, mirror, monkeypatch, is_forced
):
    def promote(code=0):
        return (
            run(new, "mirror", "promote", "--force", code=code) if is_forced else mirror("promote", code=code)
        )

    old.produce("t", "a")
    commit(old, "g", 1)
    mirror("follow", "--once")
    interrupt(monkeypatch, written_offsets, "delete_all", promote, after=False)

    promote()

    assert "kbroker-mirror." not in run(new, "group", "list").stdout
    assert ({}, 1) == (new.committed_offsets("kbroker-mirror"), offset_of(new, "g"))


def test_a_write_that_slips_in_during_the_opening_is_reported(old, new, mirror, monkeypatch):
    async def write_and_open(*arguments, open_them=promotion._open):
        old.produce("t", "late")
        return await open_them(*arguments)

    old.produce("t", "a")
    monkeypatch.setattr(promotion, "_open", write_and_open)

    assert "the topics are writable, but may no longer match the source" in mirror("promote", code=1).stderr


def test_a_consumer_that_commits_without_being_a_member_holds_up_the_cut_over(old, new, mirror, monkeypatch):
    async def commit_meanwhile(self, seconds):
        commit(old, "g", 2)

    old.produce("t", "a", "b")
    commit(old, "g", 1)
    monkeypatch.setattr(following.Mirror, "sleep", commit_meanwhile)

    assert "the group g is still committing offsets at the source" in mirror("promote", code=1).stderr


def test_a_group_that_first_commits_during_the_cut_over_is_reported_as_active(old, mirror, monkeypatch):
    async def commit_meanwhile(self, seconds):
        commit(old, "g", 1)

    old.produce("t", "a")
    monkeypatch.setattr(following.Mirror, "sleep", commit_meanwhile)

    assert "the group g is still committing offsets at the source" in mirror("promote", code=1).stderr


def test_groups_follow_resets_and_deletions_that_happen_while_no_mirror_runs(old, new, mirror):
    old.produce("t", *"abcdefghi")
    for group in "reset", "deleted", "replayed":
        commit(old, group, 9)
    for group in "workers", "dismissed":
        start_share_group(old, group, 7)
    mirror("follow", "--once")
    for group in "deleted", "replayed", "dismissed":
        run(old, "group", "delete", group)
    for group in "reset", "replayed":
        commit(old, group, 2)
    start_share_group(old, "workers", 3)
    assert {"behind"} == set(states(mirror, "group").values())

    mirror("promote")

    groups = "reset", "deleted", "replayed", "workers", "dismissed"
    assert [2, None, 2, 3, None] == [offset_of(new, each) for each in groups]
    assert "kbroker-mirror." not in run(new, "group", "list").stdout


@pytest.mark.parametrize("is_committed", [False, True])
def test_a_mirror_that_is_killed_around_a_commit_still_knows_its_offset(
    old, new, mirror, monkeypatch, is_committed
):
    old.produce("t", "a", "b", "c")
    commit(old, "g", 2)
    mirror("follow", "--once")
    commit(old, "g", 3)
    interrupt(
        monkeypatch,
        OffsetWriter,
        "write",
        lambda code: mirror("follow", "--once", code=code),
        after=is_committed,
    )
    commit(old, "g", 1)

    mirror("promote")

    assert 1 == offset_of(new, "g")


def test_a_consumer_at_the_target_keeps_an_offset_that_the_mirror_once_wrote_too(old, new, mirror):
    old.produce("t", "a", "b", "c")
    for offset in 3, 1:
        commit(old, "g", offset)
        mirror("follow", "--once")
    commit(new, "g", 3)

    assert "Delete the group at the target" in mirror("promote", code=1).stderr
    assert 3 == offset_of(new, "g")
    refusal = mirror("promote", "--rewind-group", "g", code=1)
    assert "its offsets can be rewound only in topics that are already promoted" in refusal.stderr
    assert ["delete"] == paste(refusal)
    mirror("promote")
    assert 1 == offset_of(new, "g")


@pytest.mark.parametrize("patterns", [[], ["--topic", "t"]])
def test_the_advice_for_a_group_that_is_ahead_spares_its_offsets_in_a_promoted_topic(
    old, new, mirror, patterns
):
    for topic in "first", "t":
        old.produce(topic, "a", "b", "c")
        commit(old, "g", 1, topic)
    mirror("follow", "--once")
    mirror("promote", "--topic", "first")
    for topic in "first", "t":
        commit(new, "g", 2, topic, leader_epoch=0)

    assert ["delete-offsets"] == paste(mirror("promote", *patterns, code=1))
    mirror("promote", *patterns)
    assert {("first", 0): 2, ("t", 0): 1} == new.committed_offsets("g")


def test_offsets_of_a_mirror_that_kept_no_record_are_taken_over_if_equal_and_else_refused(old, new, mirror):
    old.produce("t", "a", "b")
    mirror("follow", "--once")
    for broker, group in (old, "equal"), (new, "equal"), (new, "deleted"):
        commit(broker, group, 2)
    run(new, "consume", "t", "--group", "trial", "--stop-at-end")
    mirror("follow", "--once")
    commit(old, "equal", 1)

    refusal = mirror("promote", code=1).stderr

    assert (["deleted"], 1) == (re.findall(r"--exclude-group (\w+)", refusal), offset_of(new, "equal"))


def test_a_running_mirror_gives_a_new_copy_the_offsets_of_an_idle_group(old, new, mirror):
    old.produce("t", "a")
    commit(old, "g", 1)
    mirror.follow()
    eventually(lambda: offset_of(new, "g"), equals=1)

    new.delete_topic("t")

    eventually(lambda: (values(new), offset_of(new, "g")), equals=(["a"], 1), despite=KeyError)


def test_a_group_before_the_start_of_a_recent_copy_is_named_and_begins_there(old, new, mirror):
    old.produce("t", "a", "b", "c", timestamp=1000)
    old.produce("t", "recent")
    commit(old, "g", 1)

    mirror("follow", "--once", "--since", "1h")

    assert ({"g": "skipping"}, 3) == (states(mirror, "group"), offset_of(new, "g"))
    assert "the group skips 2 of the source's offsets" in mirror("promote", code=1).stderr


def test_a_producer_that_survives_the_cut_over_shares_its_id_with_no_producer_of_the_target(old, new, mirror):
    def first_id(broker):
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "enable.idempotence": True})
        producer.produce(broker.create_topic("own"), "a")
        assert 0 == producer.flush(LIMIT_S)
        return broker.call(lambda node: set(node.partitions.hosted("own", 0).log.producers.producers))

    assert 2 == len(first_id(old) | first_id(new))


def test_without_the_source_no_lag_is_shown_and_a_forced_promotion_tells_its_cost(old, new, mirror):
    def process(offset):
        begin(producer, ("results", str(offset)))
        producer.commit_transaction(LIMIT_S)
        eventually(lambda: values(old, "results"), such_that=lambda found: str(offset) in found)
        for group in "early", "late":
            commit(old, group, offset)

    old.produce("t", "a", "b", "c")
    old.create_topic("results")
    producer = transactional(old, "app")
    process(1)
    mirror("follow", "--once")
    unharmed = json.loads(run(new, "mirror", "status", "--check", "-o", "json").stdout)
    process(2)
    mirror("follow", "--once", "--exclude-group", "early")
    process(3)
    mirror("follow", "--once", "--exclude-group", "early", "--topic", "t")
    old.kill()

    failed = mirror("status", "-o", "json", code=1)
    forced = run(new, "mirror", "promote", "--force").stderr

    assert ["", ""] == [each["reason"] for each in unharmed["groups"]]
    assert "the source: nothing is listening" in failed.stderr
    assert [None, None] == [each["lag"] for each in json.loads(failed.stdout)["topics"]]
    assert [("early", [], ["results"]), ("late", ["results"], [])] == [
        (each["group"], each["ahead_of"], each["behind"]) for each in json.loads(failed.stdout)["groups"]
    ]
    assert re.search(r"the copy of results is \d+ s old", forced)
    assert re.search(r"the group late is \d+ s old; its offsets are ahead of the copy of results", forced)


def test_a_topic_that_the_source_has_deleted_keeps_its_offsets_and_is_named_when_it_is_forced(
    old, new, mirror
):
    for topic in "t", "other":
        old.produce(topic, "a")
    commit(old, "g", 1)
    mirror("follow", "--once")
    old.delete_topic("t")
    mirror("follow", "--once", code=1)

    run(new, "mirror", "status", "--check", code=1)
    assert re.search(
        "the copy of t .*the source has deleted it", run(new, "mirror", "promote", "--force").stderr
    )
    assert 1 == offset_of(new, "g")


def test_the_metrics_have_no_lag_once_the_source_is_lost_and_count_a_promoted_topic_that_lacks_records(
    old, new, tmp_path, mirror
):
    [port] = free_ports(1)
    old.produce("promoted", "a")
    mirror("promote")
    old.produce("promoted", "b")
    old.produce("t", "a")
    mirror.prelude = "from kbroker.mirror import following; following.OUTDATED_SECONDS = 3"
    mirror.follow("--metrics-port", port)
    expected = {
        'kbroker_mirror_lag{topic="t"} 0.0',
        'kbroker_mirror_lag{topic="promoted"} 1.0',
        "kbroker_mirror_problems 1.0",
    }
    eventually(lambda: metrics(port), such_that=expected.issubset, despite=OSError)

    old.kill()

    page = eventually(
        lambda: "\n".join(metrics(port)), such_that=lambda found: "kbroker_mirror_lag{" not in found
    )
    assert 'kbroker_mirror_age_seconds{topic="t"}' in page


def only_at_target(mirror, code):
    rows = json.loads(mirror("promote", "--dry-run", "-o", "json", code=code).stdout)["rows"]
    return {each["name"]: each["target"] for each in rows}


def test_copied_records_that_the_source_has_expired_count_as_only_the_targets(old, new, mirror):
    old.produce("t", *"abcde")
    mirror("promote")
    new.produce("t", "own")
    old.produce("t", "late")
    run(old, "topic", "delete-records", "t", "--before", 3, "--yes")

    assert {"t": 4} == only_at_target(mirror, code=1)
    assert "saved up to 4 records" in mirror("follow", "--once", code=1).stderr


def test_the_advice_to_delete_a_topic_that_is_not_promoted_counts_its_records(old, new, mirror):
    old.produce("gone", "a", "b")
    old.produce("recreated", "a", "b", "c")
    mirror("follow", "--once")
    for topic in "gone", "recreated":
        old.delete_topic(topic)
    for topic in "recreated", "wider":
        old.create_topic(topic)
    new.produce(new.create_topic("wider", partitions=2), *"abcd")

    for command in ["status", "--check"], ["promote"]:  # the second one stops the copy
        assert ["2", "3", "4"] == re.findall(r"loses up to (\d+) records", mirror(*command, code=1).stderr)
    assert {"gone": 2, "recreated": 3, "wider": 4} == only_at_target(mirror, code=1)


def test_the_status_fails_like_a_second_promotion_if_groups_cannot_be_checked(old, new, mirror, monkeypatch):
    async def fail(target, topics):
        return {}, [SideError(target.name, ClientError("no response"))]

    for topic in "t", "results":
        old.produce(topic, "a")
    mirror("promote")
    new.delete_topic("results")
    monkeypatch.setattr(history, "_groups_in", fail)

    for command in ["status", "--check"], ["promote"]:
        assert "not all groups could be checked" in mirror(*command, code=1).stderr


def test_a_denied_topic_does_not_keep_later_ones_from_recording_a_promotion(old, new, mirror, monkeypatch):
    async def deny(cluster, changes, alter=topics_and_configs.alter_topics):
        if "denied" in changes:
            raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        await alter(cluster, changes)

    for topic in "denied", "t", "results":
        old.produce(topic, "a")
    commit(old, "g", 1)
    mirror("promote", "--exclude", "results")
    monkeypatch.setattr(topics_and_configs, "NAMES_PER_REQUEST", 1)
    monkeypatch.setattr(topics_and_configs, "alter_topics", deny)

    assert "not all promoted topics have a record" in mirror("promote", "--topic", "results").stderr
    new.delete_topic("results")
    assert "a second promotion of results" in mirror("promote", "--topic", "results", code=1).stderr


def test_a_repeated_copy_opens_a_topic_with_more_partitions_and_warns(old, new, mirror, monkeypatch):
    old.produce("t", "a")
    interrupt(monkeypatch, promotion, "_open", lambda code: mirror("copy", code=code), after=False)
    run(new, "topic", "alter", "t", "--partitions", 2)

    result = mirror("copy")

    assert ("open for writing: t\n", True) == (result.stdout, "it has 2 partitions" in result.stderr)

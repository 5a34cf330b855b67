"""A cut-over notices each kind of change at the source up to its last moment, in any topic, partition or group."""

import asyncio
import json
from unittest.mock import AsyncMock

import pytest

from kbroker.cli import common
from kbroker.cli.terminal import questions
from kbroker.client import tasks
from kbroker.client.admin import topics_and_configs
from kbroker.client.errors import ClientError
from kbroker.mirror import following, marks, promotion
from kbroker.mirror.group_sync import GroupSync
from tests.support.mirrors import begin, commit, consumer, join, run, states, transactional, values
from tests.support.waiting import LIMIT_S

pytestmark = pytest.mark.slow

TOPICS = "t", "u", "v"


@pytest.fixture
def old(old):
    for topic in TOPICS:
        old.produce(old.create_topic(topic, 3), "a", "b", partition=2)
    for group in "fgh":
        commit(old, group, 0, topic="v")
    return old


def move_last_group(old):
    run(old, "group", "reset-offsets", "h", "--topic", "v", "--to", "end", "--execute")


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda old: old.produce("v", "c", partition=2), "the topic v is still being written to"),
        (move_last_group, "the group h is still committing offsets"),
        (lambda old: run(old, "topic", "alter", "v", "--partitions", 4), "the topic v has changed"),
        (lambda old: old.produce("w", "a"), "the topic w has changed"),
    ],
    ids=["record", "commit", "partition", "topic"],
)
def test_a_change_while_the_source_must_be_idle_opens_nothing(old, mirror, monkeypatch, change, words):
    async def change_meanwhile(self, seconds):
        await asyncio.to_thread(change, old)

    mirror("follow", "--once")
    monkeypatch.setattr(following.Mirror, "sleep", change_meanwhile)

    assert words in mirror("promote", code=1).stderr
    assert ["following"] * 3 == [states(mirror)[each] for each in TOPICS]


@pytest.mark.parametrize(
    ("change", "words"),
    [(lambda old: old.produce("v", "c", partition=2), "the topic v"), (move_last_group, "the group h")],
    ids=["record", "commit"],
)
@pytest.mark.parametrize(
    ("step", "heading"),
    [("_catch_up", "no topics were promoted"), ("_open", "may no longer match the source")],
)
def test_a_change_after_the_idle_period_fails_the_cut_over(
    old, mirror, monkeypatch, change, words, step, heading
):
    async def change_afterwards(*arguments, original=getattr(promotion, step)):  # noqa: B008
        result = await original(*arguments)
        await asyncio.to_thread(change, old)
        return result

    monkeypatch.setattr(promotion, step, change_afterwards)

    said = mirror("promote", code=1).stderr

    assert words in said.partition(heading)[2]
    assert {"promoted" if step == "_open" else "following"} == set(states(mirror).values())


@pytest.mark.parametrize("is_forced", [False, True])
def test_topics_partitions_and_groups_in_several_requests_are_all_promoted(
    old, new, mirror, monkeypatch, is_forced
):
    for module, limit in (
        (promotion, "PARTITIONS_AT_ONCE"),
        (topics_and_configs, "NAMES_PER_REQUEST"),
        (tasks, "AT_ONCE"),
    ):
        monkeypatch.setattr(module, limit, 2)
    if is_forced:
        begin(producer := transactional(old, "slow"), *((each, "open", None, 2) for each in TOPICS))  # noqa: F841
        mirror("follow", "--once")

    done = run(new, "mirror", "promote", "--force") if is_forced else mirror("promote")

    assert done.stdout.startswith("open for writing: t, u, v\n")
    for topic in TOPICS:
        new.produce(topic, "new", partition=2)
        assert ["a", "b", "new"] == values(new, topic)
        assert is_forced == (f"\t{topic}\t2\t2" in done.stdout)
    assert [{("v", 0): 0}] * 3 == [new.committed_offsets(each) for each in "fgh"]
    old.produce("v", "late", partition=0)
    assert "grown by 1 offset" in mirror.status()["v"]["reason"]


def test_a_forced_promotion_asks_with_its_cost_and_opens_nothing_after_a_no(old, new, mirror, monkeypatch):
    begin(producer := transactional(old, "slow"), ("v", "open", None, 2))  # noqa: F841 -- keeps it open
    mirror("follow", "--once")
    asked = []
    monkeypatch.setattr(questions, "find_caller", lambda: questions.Caller.TYPED)
    monkeypatch.setattr(common, "agrees", asked.append)

    done = run(new, "mirror", "promote", "--force", code=1)

    assert "permanently open t, u, v for writing" in asked[0]
    assert "These open transactions will be aborted" in done.stdout
    assert {"following"} == set(states(mirror).values())


def test_a_dry_run_waits_for_a_write_like_the_cut_over(old, mirror, monkeypatch):
    async def write_meanwhile(self, seconds):
        await asyncio.to_thread(old.produce, "v", "c", partition=2)

    monkeypatch.setattr(following.Mirror, "sleep", write_meanwhile)

    assert "the topic v is still being written to" in mirror("promote", "--dry-run", code=1).stderr


def test_a_transaction_that_is_open_only_in_the_copy_is_not_aborted_by_a_cut_over(old, mirror, monkeypatch):
    begin(producer := transactional(old, "slow"), ("v", "open", None, 2))  # noqa: F841 -- keeps it open
    monkeypatch.setattr(promotion, "_topics_in_use", AsyncMock(return_value=[]))

    assert "the copy of v has an open transaction" in mirror("promote", code=1).stderr
    assert {"following"} == set(states(mirror).values())


def test_a_topic_that_a_cut_over_has_left_closing_is_not_opened_without_the_checks_of_one(
    old, mirror, monkeypatch
):
    with monkeypatch.context() as failing:
        failing.setattr(marks, "set_promoted", AsyncMock(side_effect=ClientError("interrupted")))
        mirror("promote", "-t", "t", code=1)

    with consumer(old, "billing") as member:
        join(member)
        assert "billing has members at the source" in mirror("promote", code=1).stderr
    old.produce("t", "late", partition=1)
    assert "the topic t is an earlier copy" in mirror("copy", "-t", "t", code=1).stderr
    assert "the topic t" in mirror("promote", "-t", "t", code=1).stderr
    assert "closing" == states(mirror)["t"]


def test_a_forced_promotion_opens_only_the_selected_copies_and_reports_a_transaction_at_offset_0(
    old, new, mirror
):
    mirror("promote", "-t", "u")
    begin(producer := transactional(old, "slow"), ("t", "open", None, 1))  # noqa: F841 -- keeps it open
    mirror("follow", "--once")
    new.produce("own", "a")
    begin(own := transactional(new, "own"), ("u", "own", None, 0))

    done = json.loads(run(new, "mirror", "promote", "--force", "--exclude", "v", "-o", "json").stdout)

    own.commit_transaction(LIMIT_S)
    assert ["t"] == done["promoted"]
    assert [("t", 1, 0)] == [
        (each["topic"], each["partition"], each["first_offset"]) for each in done["torn"]
    ]
    assert ["promoted", "promoted", "following"] == [states(mirror)[each] for each in TOPICS]
    assert "matches 'own'" in run(new, "mirror", "promote", "--force", "-t", "own", code=1).stderr


def test_a_topic_that_replaces_a_copy_is_not_stopped_in_its_place(old, new, mirror, monkeypatch):
    async def replace_first(*arguments, stop=marks.stop):
        new.delete_topic("t")
        new.produce("t", "own")
        await stop(*arguments)

    mirror("follow", "--once", "-t", "t")
    old.delete_topic("t")
    old.create_topic("t")
    monkeypatch.setattr(marks, "stop", replace_first)

    mirror("follow", "--once", "-t", "t", code=1)

    assert {} == new.call(lambda node: node.cluster.state.topic_config("t"))


def test_a_group_whose_use_is_unknown_holds_up_the_cut_over(mirror, monkeypatch):
    async def unknown_for_h(*arguments, uses=GroupSync.uses):
        found = await uses(*arguments)
        return found | {"h": found["h"]._replace(error="its coordinator does not respond")}

    monkeypatch.setattr(GroupSync, "uses", unknown_for_h)

    assert "the group h: its coordinator does not respond" in mirror("promote", code=1).stderr


def test_a_forced_promotion_with_a_mistyped_topic_opens_nothing(new, mirror):
    mirror("follow", "--once")

    done = run(new, "mirror", "promote", "--force", "-t", "t", "-t", "typo", code=1)

    assert "no mirrored topic that matches 'typo'" in done.stderr
    assert {"following"} == set(states(mirror).values())

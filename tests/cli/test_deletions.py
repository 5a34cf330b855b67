"""Deletions state their losses and obstacles before they ask, and delete only what the question described."""

import re
import shlex

import pytest

from kbroker.cli import common
from kbroker.cli.terminal import questions
from kbroker.client.admin import topics_and_configs
from kbroker.client.progress import group_offsets
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.config.protected_topics import PROTECTION_OPTION
from kbroker.testing import Broker
from tests.support.console import commit
from tests.support.failing_requests import How, each_failure
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import join
from tests.support.raw_share import TAKES_LETTERS

FINAL = "is final, because the broker config kbroker.trash.keep.ms is 0"


@pytest.fixture
def prompts(monkeypatch):
    """Run commands as if typed, and answer yes. Return the questions; `meanwhile` runs while each one is open."""

    class Prompts(list):
        def meanwhile(self):
            pass

    def agrees(question):
        asked.append(question.partition("): ")[2])
        asked.meanwhile()
        return True

    asked = Prompts()
    monkeypatch.setattr(questions, "find_caller", lambda: questions.Caller.TYPED)
    monkeypatch.setattr(common, "agrees", agrees)
    return asked


@pytest.fixture
def read(cli, broker):
    """Create a topic of five records, and a group at each of the given offsets."""

    def read(topic, **offsets):
        broker.create_topic(topic)
        for _ in range(5):
            broker.produce(topic, b"x")
        for group, offset in offsets.items():
            cli("group", "reset-offsets", group, "--topic", topic, "--to", offset, "--execute")
        return topic

    return read


def test_deleting_a_topic_counts_its_records_and_names_the_groups_that_lose_offsets(
    cli, broker, read, prompts
):
    read("doomed", doomed_a=1, doomed_b=5)
    read("doomed-not", doomed_c=1)

    done = cli("topic", "delete", "doomed")

    assert [
        "warning: topic doomed: about 5 records will be deleted with it",
        "warning: the committed offsets of groups doomed_a, doomed_b in doomed will be deleted",
        f"warning: the deletion of topic doomed {FINAL}",
    ] == done.err.splitlines()[:-1]
    assert (["delete doomed and all records in it?"], False) == (prompts, "doomed" in broker.topics())


def test_deleting_a_dead_letter_topic_says_that_its_jobs_are_lost(cli, broker, prompts):
    broker.create_topic("doomed-letters", config=TAKES_LETTERS)

    assert (
        "failed jobs that are recorded in it cannot be resent" in cli("topic", "delete", "doomed-letters").err
    )


def test_a_missing_topic_is_not_part_of_the_question(cli, topic, prompts):
    assert "nowhere: there is no such topic" in cli("topic", "delete", "nowhere", topic, code=1).err
    cli("topic", "delete", "nowhere", "--if-exists")

    assert [f"delete {topic} and all records in it?"] == prompts


@pytest.mark.slow
def test_nothing_is_asked_if_the_brokers_delete_no_topics(cli, prompts):
    with Broker({"delete.topic.enable": False}) as broker:
        done = cli("topic", "delete", broker.create_topic("kept"), "-b", broker.bootstrap_servers, code=1)

    assert ([], True) == (prompts, "delete.topic.enable=false" in done.err)


@pytest.fixture
def protected():
    """A broker that protects its internal topics, with the topics a and b."""
    with Broker({PROTECTION_OPTION: True}) as broker:
        for name in GROUPS_TOPIC, "a", "b":
            broker.create_topic(name)
        yield broker


@pytest.mark.parametrize("flags", [[], ["--yes"]], ids=["typed", "script"])
def test_the_refusal_of_an_internal_topic_proposes_a_command_that_allows_it(cli, protected, prompts, flags):
    at = ("-b", protected.bootstrap_servers)

    refused = cli("topic", "delete", GROUPS_TOPIC, "a", *at, *flags, code=1)

    assert ([] if flags else ["delete a and all records in it?"], ["b"]) == (prompts, protected.topics())
    assert "cannot be deleted while ordinary topics exist" in refused.err
    cli(*shlex.split(re.search("`kbroker (.*?)`", refused.err)[1]))
    assert f"deleted {GROUPS_TOPIC}\n" == cli("topic", "delete", GROUPS_TOPIC, *at, *flags).out


def test_an_internal_topic_is_deleted_together_with_all_other_topics(cli, protected, prompts):
    done = cli("topic", "delete", GROUPS_TOPIC, "a", "b", "-b", protected.bootstrap_servers)

    assert f"deleted {GROUPS_TOPIC}, a, b\n" == done.out


@pytest.mark.parametrize(
    "subcommand", [["delete"], ["delete-records", "--before", "end"]], ids=lambda subcommand: subcommand[0]
)
def test_a_topic_that_is_recreated_during_the_question_is_kept(cli, broker, topic, prompts, subcommand):
    def recreate():
        broker.delete_topic(topic)
        broker.produce(broker.create_topic(topic, 3), b"new", partition=0)

    broker.produce(topic, b"old", partition=0)
    prompts.meanwhile = recreate

    cli("topic", *subcommand, topic, code=1)

    assert [b"new"] == [each.value for each in broker.records(topic)]


def test_records_that_arrive_during_the_question_are_not_deleted(cli, broker, topic, prompts):
    broker.produce(topic, b"counted", partition=0)
    prompts.meanwhile = lambda: [broker.produce(topic, b"late", partition=each) for each in (0, 1)]

    cli("topic", "delete-records", topic, "--before", "end")

    assert [b"late"] * 2 == [each.value for each in broker.records(topic)]


def test_deleting_records_names_only_the_groups_that_have_not_read_them(cli, read, prompts):
    read("trimmed", trimmed_behind=2, trimmed_ahead=3)
    read("trimmed-not", trimmed_behind=5, trimmed_ahead=0)

    done = cli("topic", "delete-records", "trimmed", "--before", 3)

    assert "warning: some of these records have not been read by group trimmed_behind\n" in done.err


def test_deleting_records_of_a_compacted_topic_fails_without_a_question(cli, broker, prompts):
    topic = broker.create_topic("only-compacted", config={"cleanup.policy": "compact"})
    broker.produce(topic, b"v", key=b"k")

    refused = cli("topic", "delete-records", topic, "--before", "end", code=1)
    previewed = cli("topic", "delete-records", topic, "--before", "end", "--dry-run")

    assert [] == prompts
    for done in refused, previewed:
        assert "Add delete to its cleanup.policy" in done.err


def test_records_of_a_compacted_topic_that_also_deletes_can_be_deleted(cli, broker, prompts):
    topic = broker.create_topic("also-compacted", config={"cleanup.policy": "compact,delete"})
    broker.produce(topic, b"v", key=b"k")

    cli("topic", "delete-records", topic, "--before", "end")

    assert [] == broker.records(topic)


def test_a_topic_with_one_partition_that_cannot_be_counted_is_not_taken_for_empty(
    cli, broker, prompts, monkeypatch
):
    async def without_one(*arguments, known_ranges=topics_and_configs.known_ranges):
        return {at: some for at, some in (await known_ranges(*arguments)).items() if at != ("uncounted", 1)}

    for topic in "counted", "uncounted":
        broker.produce(broker.create_topic(topic, 2), "a", partition=1)
    monkeypatch.setattr(topics_and_configs, "known_ranges", without_one)

    assert [
        "warning: topic counted: about 1 record will be deleted with it",
        "warning: topic uncounted: an unknown number of records will be deleted with it",
        f"warning: the deletion of topics counted, uncounted {FINAL}",
    ] == cli("topic", "delete", "counted", "uncounted").err.splitlines()[:-1]


@pytest.mark.parametrize("missing", ["a group", "a broker"])
def test_a_deletion_says_if_only_some_groups_could_be_checked(cli, read, prompts, monkeypatch, missing):
    async def incomplete(cluster, *arguments, offsets_of_all=group_offsets.offsets_of_all, **options):
        results = await offsets_of_all(cluster, *arguments, **options)
        if missing == "a group":
            del results["partly_b"]
        else:
            cluster.silent[99] = "it does not respond"
        return results

    read("partly", partly_a=1, partly_b=1)
    monkeypatch.setattr(group_offsets, "offsets_of_all", incomplete)

    said = cli("topic", "delete", "partly").err

    assert ("partly_a" in said, "some groups could not be checked" in said) == (True, True)


def test_only_groups_without_members_are_part_of_the_question(cli, broker, read, prompts):
    read("left", left_idle=2)
    with RawClient(address_of(broker.bootstrap_servers)) as raw:
        join(raw, "left_busy")

        done = cli("group", "delete", "left_busy", "left_idle", code=1)

    assert (["delete left_idle with all committed offsets?"], "deleted left_idle\n") == (prompts, done.out)
    assert "group left_idle will lose its offsets in 1 partition of topic left" in done.err
    assert "group left_busy has a member (Stable)" in done.err


def test_a_group_that_moves_during_the_question_is_kept(cli, broker, read, prompts):
    read("moving", moving=1)
    prompts.meanwhile = lambda: commit(broker.bootstrap_servers, "moving", "moving", 4)

    assert "has committed other offsets" in cli("group", "delete", "moving", code=1).err
    assert "moving" in cli("group", "list").out


def test_the_warnings_cover_every_topic_and_every_partition(cli, broker, prompts):
    for topic in "wide-1", "wide-2":
        broker.create_topic(topic, 3)
        broker.produce(topic, "a", "b", "c", partition=2)
        broker.produce(topic, "d", partition=1)
    for group, offset in ("wide_at_0", 0), ("wide_behind", 1), ("wide_ahead", 2):
        cli("group", "reset-offsets", group, "--topic", "wide-2", "--to", offset, "--execute")

    trimmed = cli("topic", "delete-records", "wide-2", "--partition", 2, "--before", 2).err
    deleted = cli("topic", "delete", "wide-1", "wide-2").err

    assert "have not been read by groups wide_at_0, wide_behind\n" in trimmed
    assert "permanently delete about 2 records from wide-2?" == prompts[0]
    assert [
        "warning: topic wide-1: about 4 records will be deleted with it",
        "warning: topic wide-2: about 2 records will be deleted with it",
        "warning: the committed offsets of groups wide_ahead, wide_at_0, wide_behind in wide-2 will be deleted",
        f"warning: the deletion of topics wide-1, wide-2 {FINAL}",
    ] == deleted.splitlines()[:-1]


@pytest.mark.parametrize(
    ("config", "words"),
    [
        (None, "the brokers store group or transaction state in it"),
        ({"kbroker.restore.source": "1/a"}, "until its restore has finished"),
    ],
)
def test_deleting_records_of_an_internal_or_half_restored_topic_fails_without_a_question(
    cli, broker, read, prompts, config, words
):
    topic = broker.create_topic("half-restored", config=config) if config else GROUPS_TOPIC
    if config is None:
        read("makes-the-groups-topic", makes_the_groups_topic=1)
        prompts.clear()

    assert words in cli("topic", "delete-records", topic, "--before", "end", code=1).err
    assert [] == prompts
    if config:
        broker.delete_topic(topic)


@pytest.mark.slow
class TestWhenARequestFails:
    """A deletion reports what it has deleted, and either states a loss or says that it could not be checked."""

    @pytest.fixture
    def broker(self):
        with Broker() as running:
            yield running

    @pytest.fixture
    def rounds(self, cli, broker, prompts):
        """Yield each failure, after creating the topics a and b, and the groups g and h with offsets in them."""

        def rounds():
            for failure in each_failure(How.REJECTED):
                for topic, group in ("a", "g"), ("b", "h"):
                    broker.create_topic(topic, 2)
                    broker.produce(topic, "x", partition=0)
                    broker.produce(topic, "y", "z", partition=1)
                    commit(broker.bootstrap_servers, group, topic, 0)
                prompts.clear()
                yield failure
                cli("topic", "delete", "a", "b", "--if-exists", "--yes")

        return rounds()

    def test_topics(self, cli, broker, rounds):
        for failure in rounds:
            with failure:
                done = cli("topic", "delete", "a", "b", code=None)

            deleted = sorted({"a", "b"} - set(broker.topics()))
            assert (int(deleted != ["a", "b"]), deleted) == (done.code, re.findall(r"\b[ab]\b", done.out))
            for topic in deleted:
                assert re.search(f"topic {topic}: (about 3|an unknown number of) records", done.err)
                assert re.search(f"offsets of group . in {topic}|some groups could not be checked", done.err)

    def test_records(self, cli, broker, prompts, rounds):
        for failure in rounds:
            with failure:
                done = cli("topic", "delete-records", "b", "--before", "end", code=None)

            deleted = 3 - len(broker.records("b"))
            assert done.code or 3 == deleted
            if deleted:
                assert deleted <= int(re.search(r"about (\d)", prompts[0])[1])
                assert re.search("not been read by group h|some groups could not be checked", done.err)

    def test_groups(self, cli, broker, rounds):
        for failure in rounds:
            with failure:
                done = cli("group", "delete", "g", "h", code=None)

            deleted = [group for group in "gh" if not broker.committed_offsets(group)]
            assert (int(deleted != ["g", "h"]), deleted) == (done.code, re.findall(r"\b[gh]\b", done.out))
            assert all(f"group {group} will lose its offsets" in done.err for group in deleted)

"""`kbroker trash list`, `restore` and `purge` against one broker."""

import re
import shlex
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.shell_completion import ShellComplete
from confluent_kafka import Consumer, KafkaError

from kbroker.cli import common, main
from kbroker.cli.restore import sending
from kbroker.cli.terminal import questions
from kbroker.client.connection import Connection
from kbroker.client.trash.deletions import Outlook, outlooks
from kbroker.config.topic_state import MIRROR_GROUPS, MIRROR_SOURCE, RESTORE_SOURCE, may_drop_source
from kbroker.config.topics import RETENTION_SUSPENDED
from kbroker.protocol.messages.own import RestoreRecordsRequest
from kbroker.protocol.messages.trash import DescribeTrashRequest, DescribeTrashResponse, ReadTrashRequest
from tests.support.failing_requests import How, each_failure
from tests.support.inside import Broker
from tests.support.trashing import (
    OPTIONS,
    commands_in,
    contents,
    filled,
    leave_open,
    overrides,
    with_client,
)
from tests.support.waiting import eventually


def listed(cli):
    return cli("trash", "list", "-o", "json").json


def intercept(monkeypatch, before=lambda request: None, after=lambda response: None):
    ask = Connection.ask

    async def intercepted(connection, request, **options):
        before(request)
        after(response := await ask(connection, request, **options))
        return response

    monkeypatch.setattr(Connection, "ask", intercepted)


def interrupted(cli, monkeypatch, is_due, *words):
    def before(request):
        if is_due(request):
            raise common.Failure("interrupted")

    with monkeypatch.context() as patch:
        intercept(patch, before)
        assert "interrupted" in cli("trash", "restore", *words, code=1).err


def resend(cli, command):
    consume, produce = (shlex.split(each)[1:] for each in command.split(" | "))
    cli(*produce, stdin=cli(*consume).out.encode())


@contextmanager
def reading(consumer):
    """Yield the topics and values that a consumer of t and u receives, and the partitions whose end it has reached."""
    received, at_end, is_over = [], set(), threading.Event()

    def read():
        consumer.subscribe(["t", "u"])
        while not is_over.is_set():
            if (each := consumer.poll(0.05)) is not None and each.error() is None:
                received.append((each.topic(), each.value()))
            elif each is not None and each.error().code() == KafkaError._PARTITION_EOF:
                at_end.add((each.topic(), each.partition()))
        consumer.close()

    (thread := threading.Thread(target=read)).start()
    try:
        yield received, at_end
    finally:
        is_over.set()
        thread.join()


def values(broker, name="t"):
    return sorted(each[3] for each in contents(broker, name))


# -- Deleted topics


def test_deleted_topics_come_back_with_their_offsets_configs_and_groups(cli, broker):
    before = filled(broker, counts=(3, 0, 2), max_message_bytes=123456), filled(broker, "u")
    broker.commit_offsets("g", "t", {0: 2, 2: 1})
    broker.commit_offsets("h", "u", {1: 1})
    cli("topic", "delete", "t", "u", "--yes")
    assert {("t", "topic", 5), ("u", "topic", 5)} == {
        (each["topic"], each["kind"], each["offsets"]) for each in listed(cli)
    }

    done = cli("trash", "restore", "t", "u")

    assert before == (contents(broker), contents(broker, "u"))
    assert {"max.message.bytes": "123456"} == overrides(broker)
    assert {("t", 0): 2, ("t", 2): 1} == broker.committed_offsets("g")
    assert {("u", 1): 1} == broker.committed_offsets("h")
    assert "restored t with 5 offsets in 3 partitions\ngroups with restored offsets: g\n" in done.out
    assert "share groups" in done.err
    assert 1 == broker.call(lambda node: node.cluster.state.topics["t"].partitions[0].leader_epoch)


def test_a_repeated_command_leaves_the_restored_topic_alone_even_with_replace(cli, broker):
    filled(broker)
    broker.delete_topic("t")
    cli("trash", "restore", "t")
    broker.produce("t", "later", partition=0)
    before = contents(broker)

    assert "nothing is changed" in cli("trash", "restore", "t", "--replace").out
    assert (before, ["t"]) == (contents(broker), broker.topics())


def test_a_topic_that_cannot_be_restored_does_not_stop_the_others(cli, broker):
    before = filled(broker)
    broker.delete_topic("t")

    done = cli("trash", "restore", "typo", "t", "-o", "json", code=1)

    assert (before, ["t"]) == (contents(broker), [each["topic"] for each in done.json["topics"]])
    assert "the trash has nothing of typo" in done.err
    assert "never keeps tiered topics" in done.err
    assert "1 of 2 topics were not restored: typo" in done.err


def test_no_offsets_another_name_and_a_suspended_retention(cli, broker):
    before = filled(broker)
    broker.commit_offsets("g", "t", {0: 2})
    broker.delete_topic("t")

    done = cli("trash", "restore", "t", "--as", "u", "--no-offsets", "--suspend-retention")

    assert (before, {}) == (contents(broker, "u"), broker.committed_offsets("g"))
    assert {RETENTION_SUSPENDED: "true"} == overrides(broker, "u")
    cli(*shlex.split(re.search("suspended until: kbroker (.*)", done.out)[1]), "--yes")
    assert {} == overrides(broker, "u")


def test_several_topics_of_one_name_need_a_choice_but_an_empty_one_does_not(cli, broker):
    first = filled(broker)
    broker.delete_topic("t")
    filled(broker, counts=(0,))
    broker.delete_topic("t")
    cli("trash", "restore", "t", "--as", "only")
    second = filled(broker, counts=(1,))
    broker.delete_topic("t")

    newer, older = commands_in(cli("trash", "restore", "t", code=1).err)
    cli(*newer, "--as", "newer")
    cli(*older)

    assert (first, first, second) == (contents(broker, "only"), contents(broker), contents(broker, "newer"))


def test_a_promoted_topic_keeps_its_promotion_record_but_a_copy_does_not(cli, broker):
    marks = {MIRROR_SOURCE: "promoted cluster topic", MIRROR_GROUPS: "hashes"}
    filled(broker, **marks)
    broker.delete_topic("t")

    cli("trash", "restore", "t")
    cli("trash", "restore", "t", "--as", "u")

    assert (marks, {}) == (overrides(broker), overrides(broker, "u"))


@pytest.mark.slow
def test_a_running_group_continues_at_its_offsets_in_two_restored_topics(cli, broker):
    for name in "tu":
        filled(broker, name)
        broker.commit_offsets("g", name, {0: 2})
    options = {
        "group.id": "g",
        "enable.auto.commit": False,
        "heartbeat.interval.ms": 100,
        "fetch.wait.max.ms": 50,
    }
    options |= {
        "topic.metadata.refresh.interval.ms": 200,
        "allow.auto.create.topics": False,
        "log_level": 0,
        "enable.partition.eof": True,
    }
    with reading(Consumer({"bootstrap.servers": broker.bootstrap_servers, **options})) as (received, at_end):
        eventually(lambda: sorted(received), equals=[("t", b"0:2"), ("u", b"0:2")])
        eventually(lambda: len(at_end), equals=4)
        cli("topic", "delete", "t", "u", "--yes")
        received.clear()

        cli("trash", "restore", "t", "u")

        # The group had no offsets in partition 1, where `auto.offset.reset` would skip the records.
        expected = {(name, value) for name in "tu" for value in (b"0:2", b"1:0", b"1:1")}
        eventually(lambda: set(received), equals=expected)


def test_offsets_are_committed_before_the_records_are_copied(cli, broker, monkeypatch):
    filled(broker)
    broker.commit_offsets("g", "t", {0: 2})
    broker.delete_topic("t")

    interrupted(cli, monkeypatch, lambda each: isinstance(each, RestoreRecordsRequest) and each.records, "t")

    assert {("t", 0): 2} == broker.committed_offsets("g")


def test_a_topic_that_was_emptied_before_its_deletion_has_those_records_only_in_a_copy(cli, broker):
    before = filled(broker)
    cli("topic", "delete-records", "t", "--before", "end", "--yes")
    broker.delete_topic("t")

    [copy] = commands_in(cli("trash", "restore", "t").out)

    assert ([], {}) == (contents(broker), overrides(broker))
    assert "including 5 offsets that it had deleted early" in cli(*copy).out
    assert before == contents(broker, "t-restored")
    assert {RETENTION_SUSPENDED: "true"} == overrides(broker, "t-restored")


def test_names_in_the_trash_are_completed(cli, broker):
    filled(broker, "deleted")
    filled(broker, "different")
    broker.delete_topic("deleted")

    found = ShellComplete(main, {}, "kbroker", "_KBROKER_COMPLETE").get_completions(["trash", "restore"], "d")

    assert ["deleted"] == [each.value for each in found]


# -- A topic of the same name


def test_an_empty_topic_is_replaced_but_one_with_records_only_on_request(cli, broker):
    before = filled(broker)
    filled(broker, "u")
    cli("topic", "delete", "t", "u", "--yes")
    broker.create_topic("u")
    broker.produce("t", "new", key="k", headers={"h": b"\xff"})
    assert "replacing the empty topic u" in cli("trash", "restore", "u").err

    replacing, beside = commands_in(cli("trash", "restore", "t", code=1).err)
    cli(*beside)
    assert (before, [b"new"]) == (contents(broker, "t-restored"), values(broker))
    done = cli(*replacing)

    assert (before, [b"new"]) == (contents(broker), values(broker, "t-interim"))
    resend(cli, done.out.splitlines()[-1])
    [sent] = [each for each in broker.records("t") if each.value == b"new"]
    assert (b"k", [("h", b"\xff")]) == (sent.key, list(sent.headers))


@pytest.mark.parametrize(("counts", "may_be_restored"), [((3, 2), True), ((3, 1), False), ((3,), False)])
def test_a_refusal_says_that_the_work_may_be_done_only_if_each_partition_is_long_enough(
    cli, broker, counts, may_be_restored
):
    filled(broker)
    broker.delete_topic("t")
    filled(broker, counts=counts)

    assert may_be_restored == ("nothing is left to do" in cli("trash", "restore", "t", code=1).err)


def test_an_interim_topic_omits_deleted_records_and_spares_an_earlier_interim_topic(cli, broker):
    filled(broker)
    broker.delete_topic("t")
    broker.produce("t-interim", "earlier")
    broker.produce("t", "deleted", "new")
    [entry] = listed(cli)
    cli("topic", "delete-records", "t", "--before", 1, "--yes")

    done = cli("trash", "restore", "t", "--id", entry["id"], "--replace", "-o", "json")

    [moved] = done.json["topics"][0]["moved"]
    assert ([b"earlier"], [b"new"]) == (values(broker, "t-interim"), values(broker, moved["topic"]))


def test_replace_never_deletes_a_topic_of_another_name(cli, broker):
    filled(broker)
    other = filled(broker, "u", (1,))
    broker.delete_topic("t")

    assert (
        "exists and has been written to" in cli("trash", "restore", "t", "--as", "u", "--replace", code=1).err
    )
    assert other == contents(broker, "u")


@pytest.mark.slow
@pytest.mark.parametrize(
    "how",
    [How.CUT_OFF, *(pytest.param(each, marks=pytest.mark.long) for each in How if each is not How.CUT_OFF)],
)
def test_a_replacement_that_fails_at_any_request_resumes_and_names_the_moved_records(cli, broker, how):
    for failure in each_failure(how):
        name = f"t{failure.number}"
        before = filled(broker, name, (2,))
        broker.commit_offsets(name, name, {0: 1})
        broker.delete_topic(name)
        broker.produce(name, "new")
        with failure:
            done = cli("trash", "restore", name, "--replace", code=None)
        assert failure.may_end_command or not done.code, done.err
        if done.code:
            done = cli("trash", "restore", name, "--replace")

        assert (before, {}) == (contents(broker, name), overrides(broker, name))
        assert {(name, 0): 1} == broker.committed_offsets(name)
        assert [b"new"] == values(broker, f"{name}-interim")
        assert [f"{name}-interim"] == [each for each in broker.topics() if each.startswith(f"{name}-")]
        assert f"consume {name}-interim" in done.out


# -- What is missing


def test_an_open_transaction_is_named_and_needs_allow_partial_also_after_an_interruption(
    cli, broker, monkeypatch
):
    before = filled(broker)
    leave_open(broker, "t", 1)
    broker.produce("t", "after", partition=1)
    broker.delete_topic("t")

    refused = cli("trash", "restore", "t", code=1).err
    assert "partition 1: a transaction that was open has records in the offsets 2-3" in refused
    assert "partition 0" not in refused
    assert RESTORE_SOURCE in overrides(broker)
    interrupted(cli, monkeypatch, lambda each: getattr(each, "leader_epoch_min", 0), "t", "--allow-partial")
    assert "an earlier run has aborted" in cli("trash", "restore", "t", code=1).err

    assert "t is incomplete" in cli("trash", "restore", "t", "--allow-partial").out
    assert (before, b"after") == (contents(broker)[:-1], contents(broker)[-1][3])


def test_a_damaged_segment_stops_the_restore_and_allow_partial_loses_only_that_segment(cli, broker):
    broker.create_topic("t", 1, {"segment.bytes": 1 << 20})
    for value in (b"a", b"b", b"c"):
        broker.produce("t", value * 600_000)
    broker.delete_topic("t")

    def kept():
        return sorted(Path(broker.data_dir, "trash").rglob("*.log"))

    eventually(lambda: len(kept()), equals=3)
    kept()[1].write_bytes(kept()[1].read_bytes().replace(b"bbbb", b"bbbx", 1))

    assert (
        "the offsets 1-1 are missing, because the copy on broker" in cli("trash", "restore", "t", code=1).err
    )
    [result] = cli("trash", "restore", "t", "--allow-partial", "-o", "json").json["topics"]

    assert [("records", 0, 1, 1)] == [
        (each["kind"], each["partition"], each["first"], each["last"]) for each in result["missing"]
    ]
    assert [0, 2] == [each[1] for each in contents(broker)]


@pytest.mark.parametrize(
    ("field", "value", "said"), [("has_copy", False, "from offset 0 on"), ("first", 1, "0-0")]
)
def test_a_partition_without_a_complete_copy_is_refused_before_any_change(
    cli, broker, monkeypatch, field, value, said
):
    before = filled(broker)
    broker.delete_topic("t")

    def drop(response):
        if isinstance(response, DescribeTrashResponse):
            setattr(response.entries[0].partitions[1], field, value)

    intercept(monkeypatch, after=drop)

    assert [[1]] == [each["missing"] for each in listed(cli)]
    assert said in cli("trash", "restore", "t", code=1).err
    assert [] == broker.topics()
    assert 1 == cli("trash", "restore", "t", "--allow-partial").out.count(said)
    assert before[:3] + before[4:] * value == contents(broker)


# -- Disk space and memory


def test_the_source_is_dropped_only_if_its_space_is_needed_and_the_user_agrees(cli, broker, monkeypatch):
    before, marks, room = filled(broker), set(), [1 << 30]
    broker.delete_topic("t")

    def limit(response):
        if isinstance(response, DescribeTrashResponse):
            response.room_bytes = room[0]

    intercept(monkeypatch, lambda request: marks.add(may_drop_source(getattr(request, "source", ""))), limit)
    monkeypatch.setattr(questions, "find_caller", lambda: questions.Caller.SCRIPT)
    cli("trash", "restore", "t", "--as", "u")
    room[0] = 1

    assert "--yes" in cli("trash", "restore", "t", code=None).err
    assert ({False}, ["u"]) == (marks, broker.topics())
    cli("trash", "restore", "t", "--yes")
    assert ({False, True}, before) == (marks, contents(broker))

    cli("topic", "delete-records", "u", "--before", 1, "--yes")
    assert "which has room for" in cli("trash", "restore", "u", "--yes", code=1).err


def test_reading_waits_for_the_leaders(cli, broker, monkeypatch):
    broker.create_topic("t", 1, {"segment.bytes": 1 << 20, "retention.ms": -1})
    for _ in range(6):
        broker.produce("t", b"x" * 600_000)
    broker.delete_topic("t")
    ahead = [0]

    def count(request):
        if isinstance(request, ReadTrashRequest):
            ahead.append(ahead[-1] + 1)
        elif isinstance(request, RestoreRecordsRequest) and request.records:
            ahead.append(ahead[-1] - 1)

    monkeypatch.setattr(sending, "SENDING_BYTES_MAX", 1)
    intercept(monkeypatch, count)

    cli("trash", "restore", "t")

    assert (13, 6) == (len(ahead), len(contents(broker)))
    assert max(ahead) <= 2


# -- Records that were deleted early


def test_deleted_records_come_back_in_a_copy_whose_retention_is_suspended(cli, broker):
    before = filled(broker)
    cli("topic", "delete-records", "t", "-p", 0, "--before", 2, "--yes")
    assert [("t", "records", 2, [])] == [
        (each["topic"], each["kind"], each["offsets"], each["missing"]) for each in listed(cli)
    ]
    assert "only as a copy" in cli("trash", "restore", "t", "--as", "t", "--replace", code=1).err

    done = cli("trash", "restore", "t")

    assert (before, before[2:]) == (contents(broker, "t-restored"), contents(broker))
    assert {RETENTION_SUSPENDED: "true"} == overrides(broker, "t-restored")
    assert "retention is suspended until: kbroker config set topic t-restored" in done.out
    assert "nothing is changed" in cli("trash", "restore", "t").out

    cli("topic", "delete-records", "t", "-p", 0, "--before", 3, "--yes")
    broker.produce("t", "later", partition=0)
    cli("topic", "delete-records", "t", "-p", 0, "--before", 4, "--yes")
    [beside] = commands_in(cli("trash", "restore", "t", code=1).err)
    cli(*beside)
    assert 6 == len(contents(broker, beside[beside.index("--as") + 1]))


def test_a_copy_resumes_after_its_source_has_grown_behind_an_open_transaction(cli, broker, monkeypatch):
    before = filled(broker, counts=(2,))
    cli("topic", "delete-records", "t", "--before", 1, "--yes")
    leave_open(broker, "t", 0)
    finished = []

    def is_due(request):
        finished.append(getattr(request, "is_last", False))
        return any(finished[:-1])

    interrupted(cli, monkeypatch, is_due, "t")
    broker.produce("t", "later")
    broker.produce("t", "later still")

    cli("trash", "restore", "t")

    assert before == contents(broker, "t-restored")


# -- Purges and outlooks


def test_a_purge_removes_topics_and_records_and_names_what_remains(cli, broker):
    filled(broker)
    broker.delete_topic("t")
    filled(broker, "u")
    broker.delete_topic("u")
    remaining = filled(broker)[1:]
    cli("topic", "delete-records", "t", "-p", 0, "--before", 1, "--yes")
    assert "Nothing was purged" in cli("trash", "purge", "t", "typo", "--yes", code=1).err
    [records] = [each for each in listed(cli) if each["kind"] == "records"]

    done = cli("trash", "purge", "t", "--id", records["id"], "--yes")

    assert "share a segment" in done.out
    assert [("t", "topic"), ("u", "topic")] == sorted((each["topic"], each["kind"]) for each in listed(cli))
    assert "restore points" not in cli("trash", "purge", "t", "u", "--yes").out
    assert ([], remaining) == (listed(cli), contents(broker))
    assert "has nothing of u" in cli("trash", "restore", "u", code=1).err


def test_with_a_bucket_the_commands_point_to_its_restore_points(cli, tmp_path):
    url = f"file://{tmp_path}/bucket"
    with Broker(OPTIONS, kbroker_bucket_url=url) as broker:
        before, at = filled(broker), ("-b", broker.bootstrap_servers)
        cli("backup", "now", *at)
        broker.delete_topic("t")
        filled(broker, "u")
        cli("topic", "delete-records", "u", "--before", 1, "--yes", *at)

        of_topic, of_records = (cli("trash", "purge", name, "--yes", *at).out for name in "tu")

        assert f"the restore points in {url} keep" in of_topic
        assert [False, True] == ["share a batch" in each for each in (of_topic, of_records)]
        cli(
            *shlex.split(
                re.search("`kbroker (backup restore .*)`", cli("trash", "restore", "t", *at, code=1).err)[1]
            )
        )

        assert before == contents(broker)


def test_the_outlook_of_a_deletion_has_the_keep_time_or_the_reason(cli, broker):
    filled(broker, "kept")
    filled(broker, "brief", **{"kbroker.trash.keep.ms": 5000})
    filled(broker, "final", **{"kbroker.trash.keep.ms": 0})

    found = with_client(broker, lambda cluster: outlooks(cluster, ["kept", "brief", "final", "absent"]))

    why = "the topic config kbroker.trash.keep.ms is 0"
    assert {"kept": ("", 3_600_000), "brief": ("", 5000), "final": (why, 0)} == {
        name: each[:2] for name, each in found.items()
    }
    assert f"because {why}" in cli("trash", "restore", "final", code=1).err


def test_a_cluster_without_a_trash_says_so(cli, broker, monkeypatch):
    offers = Connection.offers
    monkeypatch.setattr(
        Connection, "offers", lambda self, api: api is not DescribeTrashRequest and offers(self, api)
    )

    for words in (["list"], ["restore", "t"], ["purge", "t"]):
        assert "this cluster has no trash, because its brokers are older" in cli("trash", *words, code=1).err
    assert {"t": Outlook("this cluster has no trash")} == with_client(
        broker, lambda each: outlooks(each, ["t"])
    )

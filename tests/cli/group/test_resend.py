"""`group resend`: failed jobs come again as they were and once, whatever happens before, during and between runs."""

import asyncio
import itertools
import re
import signal
import time

import pytest
from confluent_kafka import Producer

from kbroker.client.admin import maintenance
from kbroker.client.connection import Connection
from kbroker.client.errors import Disconnected
from kbroker.client.producing.transactional_producer import TransactionalProducer
from kbroker.client.resending import receipts, run
from kbroker.client.search import browsing
from kbroker.config.options import ResourceType
from kbroker.protocol import dead_letter_headers as names
from kbroker.protocol.messages.configs import DescribeConfigsRequest, DescribeConfigsResource
from kbroker.protocol.messages.list_offsets import ListOffsetsRequest
from kbroker.protocol.records import build_batch, record
from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, PASSWORD, allow, set_acls
from tests.support.console import commit
from tests.support.failed_jobs import FailedJobs
from tests.support.failing_requests import How, each_failure
from tests.support.mirrors import begin, start_share_group, transactional
from tests.support.odd_batches import store_with_binary_header_name, stored_bytes
from tests.support.peers import free_ports
from tests.support.raw_client import RawClient, address_of, error_codes, produce_request
from tests.support.raw_share import TAKES_LETTERS, configure, letters_to
from tests.support.waiting import LIMIT_S

_numbers = itertools.count(1)


@pytest.fixture
def queue_of(broker):
    made = []

    def make(**options):
        made.append(FailedJobs(broker, f"resend-{next(_numbers)}", **options))
        return made[-1]

    yield make
    for each in made:
        each.close()


@pytest.fixture
def queue(queue_of):
    return queue_of()


@pytest.fixture
def resend(cli):
    """Run the command, and return the number of jobs of each outcome."""

    def resend(queue, *options, code=0):
        told = cli("group", "resend", queue.name, *options, "-o", "json", code=code).json
        return {row["outcome"]: row["jobs"] for row in told["outcomes"]}

    return resend


def test_the_receipt_topic_follows_the_cluster(broker, queue, resend):
    queue.fail(b"a")

    resend(queue, "--execute")

    asked = DescribeConfigsResource(
        resource_type=ResourceType.TOPIC, resource_name=receipts.topic_of(queue.name)
    )
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        [result] = client.ask(
            DescribeConfigsRequest(resources=[asked], include_follows_cluster=True), 4
        ).results
    assert result.follows_cluster


def test_jobs_come_again_with_key_headers_and_partition_and_a_second_run_sends_none(queue_of, cli, resend):
    queue = queue_of(partitions=3, copy=False)
    headers = [("tenant", b"eu"), ("tenant", b"\xff"), ("none", None)]
    for partition in 2, 1:
        queue.fail(b"a", None, b"", key=b"customer", headers=headers, partition=partition)
    failed = queue.contents()

    done = cli("group", "resend", queue.name, "--execute")

    assert [[queue.name, "original", "6", "-"]] == done.rows
    assert f"sent 6 jobs to {queue.name}\n" in done.err
    assert {partition: records * 2 for partition, records in failed.items()} == queue.contents()
    assert {"sent-before": 6} == resend(queue, "--execute")
    assert 12 == len(queue.values())


def test_a_job_is_sent_with_the_current_time_so_that_retention_keeps_it(broker, queue, resend):
    started_ms = time.time_ns() // 1_000_000
    queue.fail(b"a", timestamp=started_ms - 3_600_000)

    resend(queue, "--execute")

    assert [False, True] == [each.timestamp >= started_ms for each in broker.records(queue.name)]


def test_a_preview_names_the_topic_and_its_other_groups_and_changes_nothing(broker, queue, cli):
    queue.fail(b"a")
    commit(broker.bootstrap_servers, f"audit of {queue.name}", queue.name, 0)
    commit(broker.bootstrap_servers, f"elsewhere {queue.name}", queue.letters, 0)

    done = cli("group", "resend", queue.name)

    assert [[queue.name, "original", "1", f"audit of {queue.name}"]] == done.rows
    assert f"nothing has been sent yet. Add --execute to send 1 job to {queue.name}\n" == done.err
    assert [b"a"] == queue.values()
    assert f"_resent.{queue.name}" not in cli("topic", "list").out


def test_a_doubled_letter_sends_nothing_before_or_after_the_run_or_once_the_original_is_gone(
    queue, cli, resend
):
    queue.fail(b"a")
    queue.forge(0, b"a")
    assert {"original": 1} == resend(queue, "--execute")

    queue.forge(0, b"a")
    assert {"sent-before": 1} == resend(queue, "--execute")
    cli("topic", "delete-records", queue.name, "--before", 1)

    assert {"sent-before": 1} == resend(queue, "--execute")
    assert [b"a"] == queue.values()


def test_a_job_that_fails_again_is_sent_by_the_next_run(queue, resend):
    queue.fail(b"a")
    resend(queue, "--execute")
    queue.reject(1)

    assert {"original": 1, "sent-before": 1} == resend(queue, "--execute")
    assert [b"a"] * 3 == queue.values()


def test_letters_are_chosen_by_time_cause_or_record(queue, cli, resend):
    queue.fail(b"rejected", b"second", b"third")
    old_ms = int(time.time() * 1000) - 3_000_000
    queue.send(b"exhausted", b"old", timestamp=old_ms)
    queue.forge(3, b"exhausted", message=names.EXHAUSTED)
    queue.forge(4, b"old", timestamp=old_ms)

    for options in ["--until", "30m"], ["--cause", "exhausted"], ["--record", f"{queue.name}:0:1"]:
        assert {"original": 1} == resend(queue, *options, "--execute")

    assert [b"old", b"exhausted", b"second"] == queue.values()[5:]
    assert {"original": 2, "sent-before": 2} == resend(queue, "--from", "30m")
    assert "has no dead letter from" in cli("group", "resend", queue.name, "--record", "jobs:0:9", code=1).err


def test_letters_in_every_partition_count_from_the_first_millisecond_to_before_the_last(queue, cli, resend):
    cli("topic", "alter", queue.letters, "--partitions", 3, "--yes")
    queue.fail(b"recent")
    second = int(time.time()) - 3000
    queue.send(b"before", b"first", b"last", b"after", timestamp=1000 * second - 1000)
    for offset, (value, ms) in enumerate(
        {b"before": -1, b"first": 0, b"last": 999, b"after": 1000}.items(), 1
    ):
        queue.forge(offset, value, timestamp=1000 * second + ms, partition=offset % 3)

    assert {"original": 2} == resend(queue, "--from", f"@{second}", "--until", f"@{second + 1}", "--execute")
    assert [b"first", b"last"] == queue.values()[5:]
    assert {"original": 3, "sent-before": 2} == resend(queue, "--execute")


def test_a_letter_in_an_aborted_transaction_is_not_followed(broker, queue, resend):
    queue.fail(b"a")
    queue.send(b"done")
    [letter] = broker.records(queue.letters)
    producer = transactional(broker, queue.name)
    producer.begin_transaction()
    producer.produce(queue.letters, b"done", headers=dict(letter.headers) | {names.OFFSET: "1"})
    producer.flush(LIMIT_S)
    producer.abort_transaction(LIMIT_S)

    assert {"original": 1} == resend(queue)


def test_a_run_fails_if_a_letter_is_deleted_before_its_copy_is_read(broker, queue, cli, monkeypatch):
    async def read_and_delete(self, read_letters=run.Run._read_letters):
        await read_letters(self)
        await maintenance.delete_records(self._cluster, queue.letters, {0: 1})

    queue.fail(b"a", b"b")
    cli("topic", "delete-records", queue.name, "--before", 2)
    monkeypatch.setattr(run.Run, "_read_letters", read_and_delete)

    assert "dead letters were deleted" in cli("group", "resend", queue.name, "--execute", code=1).err
    assert [] == queue.values()


def test_the_copy_takes_the_place_of_a_deleted_original_with_a_notice(queue, cli, resend):
    queue.fail(b"deleted", b"kept", key=b"k", headers=[("tenant", b"eu")])
    cli("topic", "delete-records", queue.name, "--before", 1)
    assert {"original": 1, "only-copy": 1} == resend(queue, "--originals-only")

    done = cli("group", "resend", queue.name, "--execute")

    assert f"{queue.name}:0:0: the original is gone, so the dead letter's copy" in done.err
    assert [(b"k", b"deleted", []), (b"k", b"kept", [("tenant", b"eu")])] == queue.contents()[0][1:]


def test_a_job_without_original_and_copy_is_named_and_fails_the_run(queue_of, cli):
    queue = queue_of(copy=False)
    queue.fail(b"deleted", b"kept")
    cli("topic", "delete-records", queue.name, "--before", 1)

    done = cli("group", "resend", queue.name, "--execute", code=1)

    assert f"{queue.name}:0:0, left out: the original is gone" in done.err
    assert [b"kept", b"kept"] == queue.values()


def test_letters_of_other_groups_other_topics_or_no_record_are_not_followed(broker, queue, resend, topic):
    queue.fail(b"a")
    queue.send(b"done")
    broker.produce(topic, "secret", partition=0)
    queue.forge(1, b"done", group=f"{queue.name}-other")
    queue.forge(0, b"secret", topic=topic)
    for offset in "-1", "9" * 5000, "":
        queue.forge(offset, b"junk")
    queue.forge(0, b"junk", topic="\x1b[2J")

    assert {"original": 1, "not-read": 1, "malformed": 4} == resend(queue, "--execute", code=1)
    assert ([b"a", b"done", b"a"], 1) == (queue.values(), len(broker.records(topic)))


def fail_aborted(broker, queue):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": queue.name})
    producer.init_transactions(LIMIT_S)
    producer.begin_transaction()
    producer.produce(queue.name, b"aborted")
    producer.flush(LIMIT_S)
    producer.abort_transaction(LIMIT_S)
    queue.reject(1)


def test_an_aborted_original_is_committed_only_by_force(broker, queue, resend):
    fail_aborted(broker, queue)

    assert {"uncommitted": 1} == resend(queue, "--execute", code=1)
    assert {"original": 1} == resend(queue, "--force", "--execute")


@pytest.mark.slow
def test_a_transaction_marker_is_not_sent_as_a_job_even_by_force(broker, queue, resend):
    fail_aborted(broker, queue)
    queue.forge(1, None)

    assert {"original": 1, "gone": 1} == resend(queue, "--force", "--execute", code=1)


def test_a_damaged_original_is_not_sent(queue_of, resend, monkeypatch):
    def with_damaged_jobs(browser, *arguments, entries_of=browsing.Browser.entries_of):
        for entry in entries_of(browser, *arguments):
            yield entry._replace(note="its CRC is wrong") if entry.record.value == b"a" else entry

    queue = queue_of(copy=False)
    queue.fail(b"a")
    monkeypatch.setattr(browsing.Browser, "entries_of", with_damaged_jobs)

    assert {"gone": 1} == resend(queue, "--execute", code=1)


def test_the_notice_of_a_copy_says_that_its_job_may_have_been_aborted(broker, queue, cli):
    fail_aborted(broker, queue)
    cli("topic", "delete-records", queue.name, "--before", 1)

    assert "is sent even if the job's transaction was aborted" in cli("group", "resend", queue.name).err


def test_a_job_that_its_topic_refuses_holds_up_no_other_and_is_sent_once_it_fits(queue, cli, resend):
    queue.fail(b"a", bytes(5000), b"b")
    cli("topic", "alter", queue.name, "--config", "max.message.bytes=1000")
    assert {"original": 2, "refused": 1} == resend(queue, "--execute", code=1)

    cli("topic", "alter", queue.name, "--config", "max.message.bytes=10000")

    assert {"original": 1, "sent-before": 2} == resend(queue, "--execute")
    assert [b"a", b"b", bytes(5000)] == queue.values()[3:]


def test_a_job_that_fits_only_compressed_is_sent_compressed(queue_of, resend):
    queue = queue_of(codec="zstd")
    queue.fail(bytes(3_000_000))

    assert {"original": 1} == resend(queue, "--execute")


# -- a recreated topic


def test_a_recreated_topic_gets_copies_for_the_old_letters_and_its_own_failed_jobs(queue, resend):
    queue.fail(b"same", b"old")
    resend(queue, "--record", f"{queue.name}:0:0", "--execute")
    queue.recreate()

    queue.fail(b"same")
    queue.send(b"never failed")

    assert {"original": 1, "copy": 1} == resend(queue, "--execute")
    assert [b"same", b"never failed", b"same", b"old"] == queue.values()
    assert {"sent-before": 2} == resend(queue, "--execute")


@pytest.mark.parametrize("copy", [False, True])
def test_a_record_that_is_newer_than_its_letter_is_sent_only_by_force(queue_of, resend, copy):
    queue = queue_of(copy=copy)
    queue.fail(b"run", headers={"tenant": "failed"})
    queue.recreate()
    queue.send(b"run", headers={"tenant": "never failed"})
    queue.member.take()

    assert {"newer": 1} == resend(queue, "--execute", code=1)
    assert {"original": 1} == resend(queue, "--force")


@pytest.mark.parametrize(("copy", "once_deleted"), [(False, "gone"), (True, "copy")])
def test_an_old_job_is_not_hidden_by_a_new_one_that_fails_at_its_offset(
    queue_of, cli, resend, copy, once_deleted
):
    queue = queue_of(copy=copy)
    queue.fail(b"run")
    queue.recreate()
    queue.fail(b"run")

    assert {"original": 1, "newer": 1} == resend(queue, "--execute", code=1)
    assert {"newer": 1} == resend(queue, "--execute", code=1)
    cli("topic", "delete-records", queue.name, "--before", 1)
    assert {once_deleted: 1} == resend(queue)


def test_a_job_from_a_clock_that_is_ahead_needs_force_once_for_all_its_letters(queue, resend):
    queue.fail(b"a", timestamp=int(time.time() * 1000) + 600_000)
    queue.forge(0, b"a")
    assert {"original": 1} == resend(queue, "--force", "--execute")

    queue.forge(0, b"a")

    assert {"sent-before": 1} == resend(queue, "--execute")


# -- interruptions


def interrupt(monkeypatch, step, act):
    """Call `act` before a run's request with this number."""
    retry, numbers = TransactionalProducer._retry, itertools.count(1)

    async def counted(self, request):
        if next(numbers) == step:
            await act()
        return await retry(self, request)

    monkeypatch.setattr(TransactionalProducer, "_retry", counted)


# Rounds of two jobs in two partitions have these requests, after the one for the epoch.
STEPS = {"add": 2, "receipts": 3, "first partition": 4, "second partition": 5, "commit": 6, "next round": 9}


@pytest.mark.slow
@pytest.mark.parametrize("level", ["read_uncommitted", "read_committed"])
@pytest.mark.parametrize("step", STEPS)
def test_the_group_gets_each_job_once_after_a_run_was_killed(queue_of, cli, resend, monkeypatch, step, level):
    queue = queue_of(partitions=2)
    configure(queue.at, queue.name, isolation_level=level)
    queue.fail(b"a")
    queue.fail(b"b", b"b", b"c", partition=1)
    monkeypatch.setattr(run, "ROUND_JOBS_MAX", 2)

    with monkeypatch.context() as killed:

        async def die():
            killed.setattr(TransactionalProducer, "start", lambda self: asyncio.sleep(0))  # nothing aborts
            raise Disconnected("killed")

        interrupt(killed, STEPS[step], die)
        cli("group", "resend", queue.name, "--execute", code=1)
    previewed = resend(queue)

    assert previewed == resend(queue, "--execute")
    assert {"sent-before": 4} == resend(queue, "--execute")
    assert [b"a", b"a", b"b", b"b", b"c", b"b", b"b", b"c"] == queue.values(level)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("how", "level"), [*((how, "read_uncommitted") for how in How), (How.CUT_OFF, "read_committed")]
)
def test_the_group_gets_each_job_once_whichever_request_fails(broker, cli, resend, monkeypatch, level, how):
    monkeypatch.setattr(run, "ROUND_JOBS_MAX", 2)
    for failure in each_failure(how):
        with FailedJobs(broker, f"resend-{next(_numbers)}", partitions=2) as queue:
            configure(queue.at, queue.name, isolation_level=level)
            queue.fail(b"a", headers={"original": "yes"})
            queue.fail(b"b", b"c", headers={"original": "yes"}, partition=1)
            twice = {partition: records * 2 for partition, records in queue.contents().items()}
            with failure:
                done = cli("group", "resend", queue.name, "--execute", code=None)

            sent = len(queue.values()) - 3
            told = re.search(r"sent (\d) jobs?(?: before stopping, and perhaps (\d) more)?", done.err)
            surely, perhaps = map(int, told.groups("0")) if told else (0, 0)
            assert sent in (surely, surely + perhaps)
            assert (0, 3) == (done.code, sent) or (1, True) == (done.code, failure.may_end_command)
            assert 3 == sum(resend(queue, "--execute").values())
            assert twice == queue.contents(level)
        for topic in queue.name, queue.letters, receipts.topic_of(queue.name):
            broker.delete_topic(topic)


def test_a_connection_that_breaks_once_while_the_receipts_are_read_is_opened_again(
    queue, resend, monkeypatch
):
    async def break_once(connection, request, ask=Connection.ask, **options):
        if isinstance(request, ListOffsetsRequest) and request.topics[0].name.startswith(receipts.PREFIX):
            monkeypatch.setattr(Connection, "ask", ask)
            await connection.close()
        return await ask(connection, request, **options)

    queue.fail(b"a")
    monkeypatch.setattr(Connection, "ask", break_once)

    assert {"original": 1} == resend(queue, "--execute")
    assert Connection.ask is not break_once


@pytest.fixture
def fail_run(cli, monkeypatch):
    """Let a run in one partition fail before it writes its jobs (step 4), or before it commits them (step 5)."""

    async def fail():
        raise Disconnected("the broker has left")

    def fail_run(queue, step, *options):
        with monkeypatch.context() as failing:
            interrupt(failing, step, fail)
            cli("group", "resend", queue.name, "--execute", *options, code=1)

    return fail_run


def test_a_failed_run_aborts_its_transaction_and_its_jobs_can_fail_and_be_sent_again(
    queue, cli, resend, fail_run
):
    queue.fail(b"a")
    fail_run(queue, 5)
    assert "Ongoing" not in cli("transaction", "describe", f"_resent.{queue.name}").out
    queue.reject(1)

    assert {"original": 1, "sent-before": 1} == resend(queue, "--execute")


@pytest.mark.parametrize("second_partition", [0, 1])
def test_of_two_equal_jobs_the_one_that_an_interrupted_run_has_not_written_is_sent(
    queue_of, cli, resend, monkeypatch, second_partition
):
    async def write_only_the_first(self, tp, jobs, append=run.Run._append_jobs):
        if tp[1]:
            return {}
        await append(self, tp, jobs[:1])
        raise Disconnected("the broker has left")

    queue = queue_of(partitions=2)
    queue.fail(b"a")
    queue.fail(b"a", partition=second_partition)
    with monkeypatch.context() as failing:
        failing.setattr(run.Run, "_append_jobs", write_only_the_first)
        cli("group", "resend", queue.name, "--execute", code=1)

    assert {"original": 1, "sent-before": 1} == resend(queue, "--execute")
    written = {at: len(records) for at, records in queue.contents("read_uncommitted").items()}
    assert ({0: 2, 1: 2} if second_partition else {0: 4}) == written


@pytest.mark.parametrize("epoch", [0, 9])
def test_the_records_of_other_producers_are_not_taken_for_those_of_an_interrupted_run(
    queue, cli, resend, monkeypatch, epoch
):
    async def write_after_another_producer(self, tp, jobs, append=run.Run._append_jobs):
        batch = build_batch([record(b"b")], producer_id=1 << 40, producer_epoch=epoch, base_sequence=0)
        assert [0] == error_codes(queue.producer.ask(produce_request(queue.name, batch), 9))
        await append(self, tp, jobs[:1])
        raise Disconnected("the broker has left")

    queue.fail(b"a", b"b")
    with monkeypatch.context() as failing:
        failing.setattr(run.Run, "_append_jobs", write_after_another_producer)
        cli("group", "resend", queue.name, "--execute", code=1)

    assert {"original": 1, "sent-before": 1} == resend(queue, "--execute")
    assert [b"a", b"b", b"b", b"a", b"b"] == queue.values("read_uncommitted")


def test_an_aborted_job_is_in_doubt_if_its_partition_is_gone(queue_of, resend, fail_run):
    queue = queue_of(partitions=2)
    queue.fail(b"a", partition=1)
    fail_run(queue, 5)
    queue.recreate()
    queue.send(b"new")
    queue.member.take()

    assert {"in-doubt": 1} == resend(queue, "--execute", code=1)


@pytest.mark.slow
@pytest.mark.parametrize("how", [How.REJECTED, How.NO_RESPONSE])
def test_no_failed_request_makes_a_run_repeat_the_jobs_of_an_interrupted_one(
    broker, cli, resend, fail_run, how
):
    for failure in each_failure(how):
        with FailedJobs(broker, f"resend-{next(_numbers)}") as queue:
            queue.fail(b"a", b"b")
            fail_run(queue, 5)
            with failure:
                done = cli("group", "resend", queue.name, "--execute", code=None)

            assert [[queue.name, "sent-before", "2", "-"]] == done.rows or (done.code and failure.request)
            assert {"sent-before": 2} == resend(queue, "--execute")
            assert [b"a", b"b"] * 2 == queue.values("read_uncommitted")
        for topic in queue.name, queue.letters, receipts.topic_of(queue.name):
            broker.delete_topic(topic)


@pytest.mark.parametrize(
    ("level", "code", "outcomes"),
    [("read_uncommitted", 1, {"in-doubt": 2}), ("read_committed", 0, {"copy": 2})],
)
def test_an_aborted_job_that_was_deleted_is_in_doubt_if_the_group_may_have_got_it(
    queue, cli, resend, fail_run, level, code, outcomes
):
    configure(queue.at, queue.name, isolation_level=level)
    queue.fail(b"a", b"b")
    fail_run(queue, 5)
    cli("topic", "delete-records", queue.name, "--before", 4)

    assert outcomes == resend(queue) == resend(queue, "--execute", code=code)


def test_a_job_stays_in_doubt_until_it_is_sent_by_force(queue, cli, resend, fail_run):
    queue.fail(b"a")
    fail_run(queue, 5)
    queue.recreate()
    queue.send(b"new")
    queue.member.take()
    for _ in range(2):
        assert {"in-doubt": 1} == resend(queue, "--execute", code=1)
    fail_run(queue, 4, "--force")
    assert {"in-doubt": 1} == resend(queue, "--execute", code=1)

    assert {"copy": 1} == resend(queue, "--force", "--execute")
    assert {"sent-before": 1} == resend(queue, "--force", "--execute")
    assert [b"new", b"a"] == queue.values("read_uncommitted")


def test_a_job_in_doubt_counts_as_sent_once_an_interrupted_run_has_written_it_by_force(
    queue, cli, resend, fail_run
):
    queue.fail(b"a")
    cli("topic", "delete-records", queue.name, "--before", 1)  # so that both runs send the copy
    fail_run(queue, 5)
    cli("topic", "delete-records", queue.name, "--before", 2)
    assert {"in-doubt": 1} == resend(queue, "--execute", code=1)
    fail_run(queue, 5, "--force")

    assert {"sent-before": 1} == resend(queue, "--force", "--execute")


def test_a_job_that_a_run_has_found_unsent_does_not_come_into_doubt_later(queue, cli, resend, fail_run):
    queue.fail(b"a", b"b")
    fail_run(queue, 4)
    assert {"original": 1} == resend(queue, "--record", f"{queue.name}:0:0", "--execute")

    cli("topic", "delete-records", queue.name, "--before", 4)

    assert {"copy": 1, "sent-before": 1} == resend(queue, "--execute")


@pytest.mark.parametrize("policy", ["compact", "compact,delete"])
def test_a_job_of_a_compacted_topic_replaces_a_newer_value_only_by_force(queue, cli, resend, policy):
    cli("topic", "alter", queue.name, "--config", f"cleanup.policy={policy}", "--yes")
    queue.fail(b"old", key=b"k")
    queue.send(b"new", key=b"k")

    assert {"compacted": 1} == resend(queue, "--execute", code=1)
    assert [b"old", b"new"] == queue.values()
    assert {"original": 1} == resend(queue, "--execute", "--force")
    assert {"sent-before": 1} == resend(queue, "--execute")


def test_a_run_that_ends_during_a_commit_says_that_those_jobs_may_be_sent(queue, cli, monkeypatch):
    async def disconnect():
        raise Disconnected("the connection has ended")

    queue.fail(b"a", b"b")
    interrupt(monkeypatch, 5, disconnect)

    assert "and perhaps 2 more." in cli("group", "resend", queue.name, "--execute", code=1).err


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_an_interrupted_run_says_what_it_has_sent(queue, cli, resend, monkeypatch, number, code):
    async def press():
        signal.raise_signal(number)
        await asyncio.sleep(LIMIT_S)

    queue.fail(b"deleted", b"b", b"c")
    cli("topic", "delete-records", queue.name, "--before", 1)
    monkeypatch.setattr(run, "ROUND_JOBS_MAX", 2)
    interrupt(monkeypatch, 6, press)
    done = cli("group", "resend", queue.name, "--execute", code=code)

    assert "is sent instead. The copy does not have the job's headers" in done.err
    assert "sent 2 jobs before stopping. Run the same command again to send the rest" in done.err
    assert {"original": 1, "sent-before": 2} == resend(queue, "--execute")


@pytest.mark.slow
@pytest.mark.parametrize("step", [3, 4, 5])
def test_of_two_runs_at_once_the_later_takes_over(queue, cli, process, monkeypatch, step):
    async def second_run():
        assert 0 == process("group", "resend", queue.name, "--execute").wait(LIMIT_S)

    queue.fail(b"a", b"b")
    interrupt(monkeypatch, step, second_run)

    assert "has taken over" in cli("group", "resend", queue.name, "--execute", code=1).err
    assert [b"a", b"b"] * 2 == queue.values("read_uncommitted")


# -- the receipts


def test_receipts_are_deleted_once_they_are_old_and_their_letters_are_gone(
    broker, queue, cli, resend, monkeypatch
):
    def tombstones():
        return [each.key for each in broker.records(f"_resent.{queue.name}") if each.value is None]

    queue.fail(b"letter is deleted", b"letter stays")
    resend(queue, "--execute")
    cli("topic", "delete-records", queue.letters, "--before", 1)
    resend(queue, "--execute")
    assert [] == tombstones()

    monkeypatch.setattr(receipts, "KEPT_MS", -1000)

    assert {"sent-before": 1} == resend(queue, "--execute") == resend(queue, "--execute")
    [key] = tombstones()
    assert b'"offset":0,' in key


def test_an_old_receipt_is_kept_if_its_letter_is_not_selected_or_in_an_earlier_dead_letter_topic(
    broker, queue, resend, monkeypatch
):
    queue.fail(b"a", b"b")
    resend(queue, "--execute")
    monkeypatch.setattr(receipts, "KEPT_MS", -1000)
    resend(queue, "--record", f"{queue.name}:0:1", "--execute")
    first, queue.letters = queue.letters, broker.create_topic(f"{queue.letters}.2", config=TAKES_LETTERS)
    configure(queue.at, queue.name, **letters_to(queue.letters))
    queue.forge(2, b"a")
    assert {"original": 1} == resend(queue, "--execute")

    configure(queue.at, queue.name, **letters_to(first))

    assert {"sent-before": 2} == resend(queue, "--execute")


def test_an_aborted_deletion_of_a_receipt_does_not_let_its_job_be_sent_again(broker, queue, resend):
    queue.fail(b"a")
    resend(queue, "--execute")
    [receipt] = broker.records(topic := receipts.topic_of(queue.name))
    begin(producer := transactional(broker, topic), (topic, None, receipt.key))
    producer.abort_transaction(LIMIT_S)

    assert {"sent-before": 1} == resend(queue, "--execute")


def test_jobs_at_the_same_offset_of_two_topics_are_not_confused(broker, queue, resend, topic):
    queue.fail(b"a")
    broker.produce(topic, "b", partition=0)
    queue.member.leave()
    start_share_group(broker, queue.name, 1, topic)
    queue.forge(0, b"b", topic=topic)

    resend(queue, "--originals-only", "--execute")

    assert ([b"a"] * 2, [b"b"] * 2) == (queue.values(), [each.value for each in broker.records(topic)])


def test_no_job_is_sent_while_a_receipt_is_unreadable(queue, cli, resend, monkeypatch):
    async def with_damaged_receipts(browser, *arguments, whole=browsing.Browser.whole):
        async for entry in whole(browser, *arguments):
            is_receipt = b'"digest"' in (entry.record.key or b"")
            yield entry._replace(note="its CRC is wrong") if is_receipt else entry

    queue.fail(b"a")
    resend(queue, "--execute")
    monkeypatch.setattr(browsing.Browser, "whole", with_damaged_receipts)

    assert (
        "cannot determine which jobs were sent" in cli("group", "resend", queue.name, "--execute", code=1).err
    )
    assert [b"a", b"a"] == queue.values()


def test_no_job_is_sent_if_its_receipt_is_refused(broker, queue, cli):
    queue.fail(b"a")
    config = {"cleanup.policy": "compact", "max.message.bytes": "150"}
    broker.create_topic(receipts.topic_of(queue.name), config=config)

    cli("group", "resend", queue.name, "--execute", code=1)

    assert [b"a"] == queue.values("read_uncommitted")


def test_a_run_fails_if_its_receipts_are_gone_at_its_end(broker, queue, cli, monkeypatch):
    async def send_and_delete(self, jobs, send_round=run.Run._send_round):
        sent = await send_round(self, jobs)
        broker.delete_topic(receipts.topic_of(queue.name))
        broker.create_topic(receipts.topic_of(queue.name))
        return sent

    queue.fail(b"a", b"b")
    monkeypatch.setattr(run.Run, "_send_round", send_and_delete)

    said = cli("group", "resend", queue.name, "--execute", code=1).err

    assert ("is missing 2 receipts" in said, "sent 2 jobs before stopping" in said) == (True, True)


def test_a_topic_of_receipts_with_retention_is_refused_until_it_is_compacted(broker, queue, cli, resend):
    queue.fail(b"a")
    broker.produce(broker.create_topic(f"_resent.{queue.name}"), "no receipt", key="junk")

    advice = (
        cli("group", "resend", queue.name, "--execute", code=1).err.split("Run `kbroker ")[1].split("`")[0]
    )
    cli(*advice.split())

    assert {"original": 1} == resend(queue, "--execute")


def test_a_receipt_of_this_version_keeps_its_job_from_being_sent(broker, queue, resend):
    """The bytes are those of the first version with receipts."""
    queue.fail(b"a")
    key = f'{{"topic":"{queue.name}","partition":0,"offset":0,"timestamp":5,"digest":"1b78066bf447f59df7b97382"}}'
    value = (
        f'{{"letter_topic":"{queue.letters}","letter_timestamp":4102444800000,"sent_timestamp":7,"partition":0,'
        '"offset_min":1,"producer_id":3,"producer_epoch":0}'
    )
    broker.produce(broker.create_topic(f"_resent.{queue.name}"), value, key=key)

    assert {"sent-before": 1} == resend(queue)


@pytest.mark.parametrize(
    ("group", "topic"),
    [
        ("a.b-1", "_resent.a.b-1"),
        ("a_b", "_resent.a_b-f05e550658986ad7"),
        ("grün 1", "_resent.gr-n-1-e066c29295cc8453"),
    ],
)
def test_the_topic_of_receipts_is_named_after_its_group(group, topic):
    assert topic == receipts.topic_of(group)


def test_groups_whose_names_differ_only_in_dot_and_underscore_have_their_own_receipts(broker, topic):
    topics = [receipts.topic_of(f"{topic}{mark}x") for mark in "._"]

    for name in topics:
        broker.create_topic(name)

    assert set(topics) <= set(broker.topics())


def test_groups_without_dead_letters_and_wrong_options_get_a_sentence(broker, cli, topic):
    commit(broker.bootstrap_servers, f"{topic}-classic", topic, 0)

    assert "only share groups have" in cli("group", "resend", f"{topic}-classic", code=1).err
    assert "there is no group" in cli("group", "resend", "mistyped", "--execute", code=1).err
    assert "is not a valid time" in cli("group", "resend", "any", "--from", "17", code=2).err
    assert "such as jobs:0:17" in cli("group", "resend", "any", "--record", "jobs-0", code=2).err


@pytest.mark.slow
def test_the_rights_of_the_manual_suffice_and_each_missing_one_is_named(cli, monkeypatch, fail_run):
    rights = [
        (allow("DESCRIBE", "GROUP", "jobs"), "group"),
        (allow("READ", "TOPIC", "dlq.jobs"), "dead-letter topic"),
        (allow("CREATE", "TOPIC", "_resent.jobs"), "cannot be created"),  # before a run creates it
        (allow("READ", "TOPIC", "jobs"), "jobs"),
        (allow("WRITE", "TOPIC", "jobs"), "jobs cannot be written"),
        (allow("READ", "TOPIC", "_resent.jobs"), "_resent.jobs"),
        (allow("WRITE", "TOPIC", "_resent.jobs"), "_resent.jobs cannot be written"),
        (allow("WRITE", "TRANSACTIONAL_ID", "_resent.jobs"), "transactional id '_resent.jobs'"),
    ]
    [port] = free_ports(1)
    options = {
        "listeners": f"PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:{port}",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "kbroker.sasl.users": f"anne={PASSWORD}",
        "super.users": "User:ANONYMOUS",
        "kbroker.audit.log": "off",
    }
    monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
    with Broker(AUTHORIZER | options) as broker, FailedJobs(broker, "jobs") as queue:
        command = "group", "resend", "jobs", "--execute", "--sasl-user", "anne"
        command += "-b", f"127.0.0.1:{port}"
        queue.fail(b"a")
        for missing, words in rights:
            set_acls(queue.producer, *(acl for acl, _ in rights if acl != missing))
            refusal = " ".join(cli(*command, code=1).err.split())
            assert words in refusal
            if missing.name != "dlq.jobs":  # the brokers do not reveal this topic's name without the ACL
                assert f"acl allow User:anne {missing.operation.name.lower()} " in refusal
                assert f" {missing.name} -b " in refusal
            assert [b"a"] == queue.values("read_uncommitted")

        set_acls(queue.producer, *(acl for acl, _ in rights))
        cli(*command)

        assert [b"a", b"a"] == queue.values()

        queue.reject(1)
        monkeypatch.delenv("KBROKER_PASSWORD")
        fail_run(queue, 5, "-b", broker.bootstrap_servers)
        monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
        preview = [word for word in command if word != "--execute"]
        assert "need DESCRIBE_CONFIGS" in cli(*preview, code=1).err
        set_acls(queue.producer, *(acl for acl, _ in rights), allow("DESCRIBE_CONFIGS", "GROUP", "jobs"))
        assert [["jobs", "sent-before", "2", "-"]] == cli(*preview).rows


def test_a_header_name_that_is_not_utf8_keeps_its_bytes(broker, queue, resend):
    headers = store_with_binary_header_name(broker, queue.name)
    queue.reject(1)

    assert {"original": 1} == resend(queue, "--execute")

    assert 2 == stored_bytes(broker, queue.name).count(headers)

"""`kbroker group reset-offsets --running`, with stock consumers that keep running."""

from __future__ import annotations

import itertools
import re
import shlex
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from kbroker.cli.group import running_reset
from kbroker.client.connection import Connection
from kbroker.client.errors import Disconnected, GivenUp
from kbroker.client.progress import reset_outcomes, running_resets
from kbroker.protocol.messages import OWN_KEYS_FROM
from kbroker.protocol.messages import consumer_protocol as m
from kbroker.protocol.messages.own import ResetAction, ResetRunningGroupRequest, ResetState
from kbroker.testing import Broker
from tests.cli.conftest import LIMIT_S
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import join, subscription
from tests.support.raw_share import Queue
from tests.support.raw_streams import RawStreamer, StreamsScene, settle, word_count
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

_numbers = itertools.count(1)
HINT = "Stop its consumers first, or add --running to reset it while they run"


@pytest.fixture(scope="module")
def broker():
    options = {"group.consumer.heartbeat.interval.ms": 200, "group.initial.rebalance.delay.ms": 0}
    with Broker(options) as running:
        yield running


@pytest.fixture(autouse=True)
def no_wait_for_commits(monkeypatch):
    """Most applications here never commit by themselves. The tests of commits wait for them instead."""
    monkeypatch.setattr(reset_outcomes, "COMMIT_SECONDS", 0)


class Application:
    """One consumer of the topic `name` in the group `name`, which commits only when the test tells it to."""

    def __init__(self, broker, name, options):
        self.name, self.received = name, []
        self.on_assign = self.on_revoke = self.on_record = lambda *_: None
        self._is_over, self._to_commit = threading.Event(), []
        self.consumer = Consumer(
            {
                "bootstrap.servers": broker.bootstrap_servers,
                "group.id": name,
                "client.id": "invoices",
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
                "fetch.wait.max.ms": 50,
                **({} if options.get("group.protocol") else {"heartbeat.interval.ms": 100}),
                **options,
            }
        )
        self._pool = ThreadPoolExecutor(1)
        self._running = self._pool.submit(self._run)

    def _run(self):
        self.consumer.subscribe(
            [self.name],
            on_assign=lambda _, tps: self.on_assign(tps),
            on_revoke=lambda _, tps: self.on_revoke(tps),
        )
        while not self._is_over.is_set():
            if self._to_commit:
                self.commit(self._to_commit[0])
                self._to_commit.clear()
            if (record := self.consumer.poll(0.02)) is not None and not record.error():
                self.received.append((record.partition(), record.offset()))
                self.on_record(record)
        self.on_revoke = lambda _: None
        self.consumer.close()

    def commit(self, offsets):
        """Commit offsets by partition number, from a callback."""
        tps = [TopicPartition(self.name, partition, offset) for partition, offset in offsets.items()]
        self.consumer.commit(offsets=tps, asynchronous=False)

    def commit_between_polls(self, offsets):
        """Commit from the test's thread, which must not use the consumer while another thread polls."""
        self._to_commit.append(offsets)
        eventually(lambda: not self._to_commit)

    def offsets_in(self, partition):
        return [offset for index, offset in self.received if index == partition]

    def close(self):
        self._is_over.set()
        self._running.result(LIMIT_S)
        self._pool.shutdown()


@pytest.fixture
def start(broker):
    """Start an application that has received five records from each of the `filled` partitions, and committed some."""
    with ExitStack() as stack:

        def begin(committed, *, partitions=2, filled=2, options=None):
            name = broker.create_topic(f"running-{next(_numbers)}", partitions)
            for partition, _ in itertools.product(range(filled), range(5)):
                broker.produce(name, b"record", partition=partition)
            application = Application(broker, name, options or {})
            stack.callback(application.close)
            eventually(lambda: len(application.received), equals=5 * filled)
            application.commit_between_polls(committed)
            return application

        yield begin


@pytest.fixture
def reset(cli):
    """Reset partition 0 of an application's topic."""

    def run(application, to, *more, code=0):
        name = application.name
        return cli("group", "reset-offsets", name, "--topic", f"{name}:0", "--to", to, *more, code=code)

    return run


def block(application):
    """Keep an application from giving up its partitions until the test sets `may_revoke`."""
    application.is_revoking, application.may_revoke = threading.Event(), threading.Event()
    application.on_revoke = lambda _: (application.is_revoking.set(), application.may_revoke.wait(LIMIT_S))
    return application


@pytest.fixture
def blocked(start):
    application = block(start({0: 2, 1: 5}))
    yield application
    application.may_revoke.set()


def offsets_of(broker, application):
    return {
        partition: offset for (_, partition), offset in broker.committed_offsets(application.name).items()
    }


@pytest.mark.parametrize(
    "options",
    [{}, {"partition.assignment.strategy": "cooperative-sticky"}, {"group.protocol": "consumer"}],
    ids=["eager", "cooperative", "consumer"],
)
def test_a_running_group_is_moved_even_if_it_commits_nothing_afterwards(broker, start, reset, options):
    application = start({0: 2, 1: 5}, options=options)
    name = application.name

    preview = reset(application, 3, "--running")
    assert "a member that does not respond within 30 seconds is removed" in preview.err
    assert {0: 2, 1: 5} == offsets_of(broker, application)
    done = reset(application, 3, "--running", "--execute")

    assert [[name, "0", "2", "3", "skips offset 2"]] == preview.rows == done.rows
    assert f"{name}-0: offset 3 was written and fetched, and the group has not committed a later" in done.err
    eventually(lambda: application.offsets_in(0)[5:], equals=[3, 4])
    assert [0, 1, 2, 3, 4] == application.offsets_in(1)


def test_the_json_document_reports_the_commit_that_follows_a_rewind(start, reset, monkeypatch):
    monkeypatch.setattr(reset_outcomes, "COMMIT_SECONDS", LIMIT_S)
    application = start({0: 5, 1: 5})
    application.on_record = lambda record: application.commit({0: record.offset() + 1})

    done = reset(application, 1, "--running", "--execute", "-o", "json").json

    [row] = done["offsets"]
    assert (True, True, None) == (done["executed"], done["verified"], done["obstacle"])
    assert (5, 1, "repeats offsets 1 to 4", "verified") == (
        row["from"],
        row["to"],
        row["effect"],
        row["result"],
    )
    assert "offset 1 was written and fetched, and the group has since committed 2" == row["detail"]


def test_the_flag_changes_nothing_for_a_group_without_members(cli, topic):
    cli("produce", topic, "-p", 0, stdin=b"a\nb\n")
    command = ("group", "reset-offsets", topic, "--topic", f"{topic}:0")
    cli(*command, "--to", 2, "--running", "--execute")

    plain = cli(*command, "--by", -1)
    flagged = cli(*command, "--by", -1, "--running", "--uncommitted", "end")

    assert [[topic, "0", "2", "1", "repeats offset 1"]] == plain.rows
    assert (plain.out, plain.err) == (flagged.out, flagged.err)
    assert "--uncommitted requires --running" in cli(*command, "--to", 1, "--uncommitted", "end", code=2).err


def test_without_the_flag_a_running_group_is_refused_and_the_flag_is_proposed(cli, broker, start, reset):
    application = start({0: 2, 1: 5})

    assert HINT in reset(application, 3).err
    assert HINT in reset(application, 3, "--execute", code=1).err
    assert "--running" not in cli("group", "delete", application.name, code=1).err
    assert {0: 2, 1: 5} == offsets_of(broker, application)


def test_a_running_group_cannot_be_shifted(cli, broker, start):
    application = start({0: 2, 1: 5})
    command = ("group", "reset-offsets", application.name, "--by", -1, "--execute")

    assert cli(*command, code=1).err.endswith("Stop its consumers first\n")
    assert "so they cannot be shifted" in cli(*command, "--running", code=1).err
    assert {0: 2, 1: 5} == offsets_of(broker, application)


@pytest.mark.parametrize(
    "keys_from, advice",
    [
        (OWN_KEYS_FROM, "Stop its consumers first"),
        (
            ResetRunningGroupRequest.API_KEY,
            "Finish the upgrade of the brokers, or stop the group's consumers first",
        ),
    ],
    ids=["Apache Kafka", "older kbroker"],
)
def test_a_coordinator_without_the_api_refuses_and_the_flag_is_not_proposed(
    keys_from, advice, start, reset, monkeypatch
):
    application, offers = start({0: 2, 1: 5}), Connection.offers
    monkeypatch.setattr(Connection, "offers", lambda self, api: api.API_KEY < keys_from and offers(self, api))
    refusal = f"Error: group {application.name} has a member (Stable). Stop its consumers first\n"

    assert refusal == reset(application, 3, "--execute", code=1).err
    refused = reset(application, 3, "--execute", "--running", code=1)
    assert refused.err.endswith(f"cannot reset a running group. {advice}\n")


def test_share_and_streams_groups_are_refused_and_the_flag_is_not_proposed(cli, broker):
    at = Endpoint(broker.bootstrap_servers)
    with Queue(at, "running-jobs") as jobs, StreamsScene(at, "running-words") as words:
        jobs.worker()
        settle(RawStreamer(words, "a", word_count("running-words")).join())

        for name in "running-jobs", "running-words":
            command = ("group", "reset-offsets", name, "--topic", name, "--to", "end", "--execute")
            assert cli(*command, code=1).err.endswith("Stop its consumers first\n")
            assert (
                f"group {name} cannot be reset while it runs, because"
                in cli(*command, "--running", code=1).err
            )


def test_a_partition_that_never_held_a_record_gets_offset_0(broker, start, reset):
    application = start({0: 2}, filled=1)

    assert f"also commits offset 0 in {application.name}:1" in reset(application, 3, "--running").err
    assert {0: 2} == offsets_of(broker, application)
    reset(application, 3, "--running", "--execute")

    assert {0: 3, 1: 0} == offsets_of(broker, application)


@pytest.mark.parametrize(("choice", "offset"), [(0, 0), (1, 5)], ids=["beginning", "end"])
def test_uncommitted_records_need_one_of_two_proposed_commands(cli, broker, start, reset, choice, offset):
    application = start({0: 2}, partitions=3)

    refused = reset(application, -2, "--running", "--execute", code=1)
    assert f"has no committed offset in {application.name}:1, so" in refused.err
    assert {0: 2} == offsets_of(broker, application)
    cli(*shlex.split(re.findall(r"`kbroker ([^`]+)`", refused.err)[choice]))

    assert {0: 3, 1: offset, 2: 0} == offsets_of(broker, application)


def test_the_commands_that_a_preview_proposes_are_previews(cli, broker, start, reset):
    application = start({0: 2})

    proposed = re.findall(r"`kbroker ([^`]+)`", reset(application, "1h", "--running").err)

    assert [["0", "0"], ["0", "5"]] == [[row[3] for row in cli(*shlex.split(each)).rows] for each in proposed]
    assert {0: 2} == offsets_of(broker, application)


def test_a_forward_move_that_the_group_passes_before_the_start_is_not_made(broker, start, reset, monkeypatch):
    application = start({0: 2, 1: 5})

    async def start_late(*arguments):
        application.commit_between_polls({0: 5})
        return await running_resets.start_running_reset(*arguments)

    monkeypatch.setattr(running_reset, "start_running_reset", start_late)

    refused = reset(application, 3, "--running", "--execute", code=1)

    assert (
        "it has committed 5, so the reset now repeats offsets 3 to 4. Nothing has been changed" in refused.err
    )
    assert {0: 5, 1: 5} == offsets_of(broker, application)


def test_a_forward_move_that_the_group_passes_after_the_start_reports_the_repeats(broker, start, reset):
    application = start({0: 2, 1: 5})
    application.on_revoke = lambda tps: (
        any(each.partition == 0 for each in tps) and application.commit({0: 5})
    )

    done = reset(application, 3, "--running", "--execute")

    assert [[application.name, "0", "5", "3", "repeats offsets 3 to 4"]] == done.rows
    assert "The group had committed 5 before the write, so the reset repeats offsets 3 to 4" in done.err
    assert {0: 3, 1: 5} == offsets_of(broker, application)


def test_a_commit_below_the_new_offset_fails_the_command_and_names_the_consumer(start, reset, monkeypatch):
    monkeypatch.setattr(reset_outcomes, "COMMIT_SECONDS", LIMIT_S)
    application = start({0: 2, 1: 5})
    application.on_record = lambda _: application.commit({0: 2})

    failed = reset(application, 3, "--running", "--execute", code=1)

    assert "then committed 2, which is below the new offset. Stop client invoices on 127.0.0.1" in failed.err
    assert "the reset is not verified in 1 of 1 partition" in failed.err


def test_a_consumer_that_does_not_fetch_the_new_offset_is_named(start, reset, monkeypatch):
    application, has_partition = start({0: 2, 1: 5}), threading.Event()

    def keep_own_positions(tps):
        application.consumer.assign([TopicPartition(each.topic, each.partition, 5) for each in tps])
        if any(each.partition == 0 for each in tps):
            has_partition.set()

    async def outcome_of(cluster, started):
        monkeypatch.setattr(reset_outcomes, "FETCH_SECONDS", 0 if has_partition.is_set() else LIMIT_S)
        return await reset_outcomes.outcome_of(cluster, started)

    application.on_assign = keep_own_positions
    monkeypatch.setattr(running_reset, "outcome_of", outcome_of)

    failed = reset(application, 3, "--running", "--execute", "-o", "json", code=1).json

    [row] = failed["offsets"]
    assert (True, False, "unfetched") == (failed["executed"], failed["verified"], row["result"])
    assert re.search(
        "client invoices on 127.0.0.1 .* has not fetched it. Restart that consumer", row["detail"]
    )


@pytest.mark.parametrize(("pending", "code", "result"), [(0, 1, "unfetched"), (1, 0, "verified")])
def test_a_transaction_that_holds_the_consumer_back_is_named_as_the_cause(
    cli, broker, start, reset, monkeypatch, pending, code, result
):
    application, has_partition = start({0: 5, 1: 5}), threading.Event()
    name = application.name
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": name})
    producer.init_transactions(LIMIT_S)
    producer.begin_transaction()
    with closing(Consumer({"bootstrap.servers": broker.bootstrap_servers, "group.id": name})) as outsider:
        group = outsider.consumer_group_metadata()
    producer.send_offsets_to_transaction([TopicPartition(name, pending, 5)], group, LIMIT_S)

    async def outcome_of(cluster, started):
        is_hopeless = result == "unfetched" and has_partition.is_set()
        monkeypatch.setattr(reset_outcomes, "FETCH_SECONDS", 0 if is_hopeless else LIMIT_S)
        return await reset_outcomes.outcome_of(cluster, started)

    application.on_assign = lambda tps: any(each.partition == 0 for each in tps) and has_partition.set()
    monkeypatch.setattr(running_reset, "outcome_of", outcome_of)

    [row] = reset(application, 3, "--running", "--execute", "-o", "json", code=code).json["offsets"]

    assert (result, False) == (row["result"], "Restart" in row["detail"])
    assert f"An open transaction has sent offsets for this group in {name}:{pending}, and" in row["detail"]
    assert [] == application.offsets_in(0)[5:]
    find, abort = re.findall(r"`kbroker ([^`]+)`", row["detail"])
    assert name in cli(*shlex.split(find)).out
    cli(*shlex.split(abort.replace("ID", name)), "--yes")
    eventually(lambda: application.offsets_in(0)[5:], equals=[3, 4])


def test_the_command_does_not_wait_for_a_topic_that_no_member_reads(cli, start, topic, monkeypatch):
    monkeypatch.setattr(reset_outcomes, "FETCH_SECONDS", float("inf"))
    name = start({0: 2, 1: 5}).name

    failed = cli(
        "group", "reset-offsets", name, "-t", f"{topic}:0", "--to", 0, "--running", "--execute", code=1
    )

    assert f"{topic}-0: offset 0 was written, but no member of the group has the partition" in failed.err


def test_a_lost_response_does_not_start_the_reset_twice(start, reset, monkeypatch):
    application, ask, starts = start({0: 5, 1: 5}), Connection.ask, []

    async def lose_first_start(connection, request, **options):
        response = await ask(connection, request, **options)
        if isinstance(request, ResetRunningGroupRequest) and request.action == ResetAction.START:
            starts.append(request.reset_id)
            if len(starts) == 1:
                raise Disconnected("the connection was closed")
        return response

    monkeypatch.setattr(Connection, "ask", lose_first_start)

    reset(application, 3, "--running", "--execute")

    assert (2, 1) == (len(starts), len(set(starts)))
    eventually(lambda: application.offsets_in(0)[5:], equals=[3, 4])


def test_ctrl_c_says_that_the_reset_continues_and_a_second_reset_must_wait(broker, blocked, process, reset):
    name = blocked.name
    command = process(
        "group", "reset-offsets", name, "-t", f"{name}:0", "--to", "3", "--running", "--execute"
    )
    assert blocked.is_revoking.wait(LIMIT_S)

    command.send_signal(signal.SIGINT)
    _, err = command.communicate(timeout=LIMIT_S)

    assert (130, True) == (command.returncode, b"continues without this command" in err)
    assert "another reset of group" in reset(blocked, 4, "--running", "--execute", code=1).err
    blocked.may_revoke.set()
    eventually(lambda: offsets_of(broker, blocked), equals={0: 3, 1: 5})


@pytest.mark.parametrize(
    ("to", "result", "detail"),
    [
        (3, "unwritten", "offset 3 is not in effect, and the committed offset is 2. Repeat the reset"),
        (2, "unknown", "the committed offset is 2, as requested, but a consumer may not have fetched it"),
        (1, "unknown", "the committed offset is 2, which does not show whether offset 1 was written"),
    ],
)
def test_after_a_restart_of_the_coordinator_the_result_is_what_the_offsets_show(
    broker, blocked, reset, to, result, detail
):
    with ThreadPoolExecutor(1) as pool:
        restarted = pool.submit(lambda: blocked.is_revoking.wait(LIMIT_S) and broker.restart())
        failed = reset(blocked, to, "--running", "--execute", "-o", "json", code=1)
        restarted.result()

    [row] = failed.json["offsets"]
    assert (False, result) == (failed.json["verified"], row["result"])
    assert row["detail"].startswith(detail)
    assert "the coordinator has no record of it" in failed.err


def test_what_was_verified_before_a_restart_of_the_coordinator_still_counts(
    broker, start, reset, monkeypatch
):
    monkeypatch.setattr(reset_outcomes, "COMMIT_SECONDS", float("inf"))
    application = start({0: 2, 1: 5})

    async def outcome_of(cluster, started):
        if any(each.is_fetched for each in started.written):
            broker.restart()
        return await reset_outcomes.outcome_of(cluster, started)

    monkeypatch.setattr(running_reset, "outcome_of", outcome_of)

    assert "offset 3 was written and fetched" in reset(application, 3, "--running", "--execute").err


def test_a_cancelled_reset_prints_no_offsets(broker, blocked, reset):
    def delete_topic():
        assert blocked.is_revoking.wait(LIMIT_S)
        broker.delete_topic(blocked.name)
        blocked.may_revoke.set()

    with ThreadPoolExecutor(1) as pool:
        deleted = pool.submit(delete_topic)
        failed = reset(blocked, 3, "--running", "--execute", code=1)
        deleted.result()

    assert ("", True) == (failed.out, "Error: the reset was cancelled: " in failed.err)


@pytest.mark.parametrize(
    ("to", "detail"),
    [
        (0, "the coordinator may have committed 0 first"),
        (3, "may have made its consumer skip records. To deliver them, reset {}:0 to 3, even if"),
    ],
)
def test_a_reset_that_is_cut_off_says_what_became_of_a_partition_without_an_offset(
    broker, start, reset, to, detail
):
    application = block(start({1: 5}))

    with ThreadPoolExecutor(1) as pool:
        restarted = pool.submit(lambda: application.is_revoking.wait(LIMIT_S) and broker.restart())
        failed = reset(application, to, "--running", "--execute", "-o", "json", code=1)
        restarted.result()
    application.may_revoke.set()

    assert detail.format(application.name) in failed.json["offsets"][0]["detail"]
    assert (None if to else 0) == offsets_of(broker, application).get(0)


def test_the_offset_0_that_a_reset_commits_first_is_not_reported_as_the_groups(start, reset):
    application = start({1: 5})

    done = reset(application, 0, "--running", "--execute", "-o", "json").json

    [row] = done["offsets"]
    assert (None, False) == (row["from"], "had committed" in row["detail"])


def test_a_write_that_is_not_confirmed_is_reported_as_unknown(start, reset, monkeypatch):
    application, ask = start({0: 2, 1: 5}), reset_outcomes.ask_coordinator

    async def time_out(cluster, request):
        response = await ask(cluster, request)
        if response.state == ResetState.WRITTEN:
            response.state, response.reason = ResetState.UNCONFIRMED, "it timed out"
        return response

    monkeypatch.setattr(reset_outcomes, "ask_coordinator", time_out)

    failed = reset(application, 3, "--running", "--execute", "-o", "json", code=1)

    [row] = failed.json["offsets"]
    assert (False, "unknown") == (failed.json["verified"], row["result"])
    assert "the new offset may still take effect" in row["detail"]
    assert "the coordinator could not confirm that it wrote the new offsets: it timed out" in failed.err


def test_a_coordinator_that_cannot_be_reached_after_the_start_fails_the_command(start, reset, monkeypatch):
    async def fail(*_):
        raise GivenUp("the coordinator is down")

    application = start({0: 2, 1: 5})
    monkeypatch.setattr(reset_outcomes, "ask_coordinator", fail)
    monkeypatch.setattr(reset_outcomes, "RETRY_SECONDS_MAX", 0)

    failed = reset(application, 3, "--running", "--execute", "-o", "json", code=1)

    [row] = failed.json["offsets"]
    assert (False, "unknown") == (failed.json["verified"], row["result"])
    assert "the result of the reset cannot be checked: the coordinator is down" in failed.err
    eventually(lambda: application.offsets_in(0)[5:], equals=[3, 4])


def test_a_holder_that_was_removed_is_named(cli, broker, topic, monkeypatch):
    held = m.ConsumerProtocolAssignment(assigned_partitions=[m.TopicPartition(topic=topic, partitions=[0])])

    async def outcome_of(cluster, started):
        member.leave()
        return await reset_outcomes.outcome_of(cluster, started)

    monkeypatch.setattr(running_reset, "outcome_of", outcome_of)
    monkeypatch.setattr(reset_outcomes, "FETCH_SECONDS", 0)
    with RawClient(address_of(broker.bootstrap_servers)) as raw:
        member = join(raw, topic, m.write(held, 0), topics=subscription(topic))
        assert 0 == member.commit(topic, 0)

        command = ("group", "reset-offsets", topic, "--to", 0, "--running", "--execute", "-o", "json")
        [row] = cli(*command, code=1).json["offsets"]

    assert "unfetched" == row["result"]
    assert f"(member {member.member_id}), which is no longer a member. Restart that consumer" in row["detail"]


def test_a_preview_does_not_count_as_a_change(start, reset, on_cluster):
    application = start({0: 2, 1: 5})

    assert on_cluster not in reset(application, 3, "--running").err
    assert reset(application, 3, "--running", "--execute").err.endswith(on_cluster)


def test_each_partition_of_a_running_group_gets_its_own_offset(cli, broker, start):
    application = start({0: 2, 1: 5}, partitions=3, filled=3)
    command = (
        "group",
        "reset-offsets",
        application.name,
        "--offsets",
        f"{application.name}:0=1,1=99",
        "--execute",
    )

    assert HINT in cli(*command, code=1).err
    refused = cli(*command, "--running", code=1)
    done = cli(*shlex.split(re.findall(r"`kbroker ([^`]+)`", refused.err)[1]))

    assert {0: 1, 1: 5, 2: 5} == offsets_of(broker, application)
    assert "offset 99 is after the available range" in done.err


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        ("t", "Expected a form such as"),
        ("t:0=1,1", "Expected a form such as"),
        ("t:0=-1", "Expected a form such as"),
        ("t:0=1 --offsets t:0=2", "two offsets for partition 0"),
        ("t:0=1 --to 0", "cannot be used with"),
        ("t:0=1 --by 0", "cannot be used with"),
        ("t:0=1 --topic t", "cannot be used with"),
    ],
)
def test_offsets_that_are_invalid_or_contradict_another_option_are_refused(cli, words, problem):
    assert problem in cli("group", "reset-offsets", "g", "--offsets", *words.split(), code=2).err

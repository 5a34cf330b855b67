"""`kbroker produce` says where to resume after a failure or a signal, and warns of possible losses with --acks 0."""

import re
import signal

import pytest

from kbroker.testing import FaultyBroker
from tests.cli.conftest import LIMIT_S
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

NOTHING_LATER = "Neither that line nor any later line is stored.\n"
MAY_BE_LOST = "warning: records may be lost"


@pytest.fixture
def broker():
    with FaultyBroker() as running:
        running.create_topic("t", 3, {"max.message.bytes": 2000})
        yield running


def resume_line(message):
    return int(re.search(r"Resume at line (\d+),", message)[1])


def stored_numbers(broker):
    return sorted(int(each.value) for each in broker.records("t"))


def to_partitions(*partitions):
    return b"".join(b'{"value": "%d", "partition": %d}\n' % each for each in enumerate(partitions, 1))


def type_line(producer, line):
    producer.stdin.write(line + b"\n")
    producer.stdin.flush()


def test_resuming_after_a_malformed_line_in_the_middle_of_a_chunk_stores_each_line_once(
    cli, broker, monkeypatch
):
    monkeypatch.setattr("kbroker.cli.records.lines.CHUNK_BYTES", 100)
    monkeypatch.setattr("kbroker.client.producing.producer.BODY_BYTES_WANTED", 0)  # no chunks are joined
    lines = [b"%04d:%04d\n" % (number, number) for number in range(1, 41)]

    failed = cli(
        "produce", "t", "-K", ":", stdin=b"".join([*lines[:24], b"malformed\n", *lines[25:]]), code=1
    )

    assert failed.err.startswith("Error: line 25 has no ':'")
    assert (21, True) == (resume_line(failed.err), failed.err.endswith(NOTHING_LATER))
    cli("produce", "t", "-K", ":", stdin=b"".join(lines[20:]))
    assert list(range(1, 41)) == stored_numbers(broker)


def test_a_failed_partition_decides_where_to_resume_although_others_have_later_lines(cli, broker):
    broker.error("Produce", "UNKNOWN_SERVER_ERROR", partition=1, topic="t")

    failed = cli("produce", "t", "-i", "json", stdin=to_partitions(0, 1, 2, 1, 0), code=1)

    assert (2, [1, 3, 5]) == (resume_line(failed.err), stored_numbers(broker))
    assert "through line 5 may already be stored" in failed.err


def test_a_chunk_that_was_queued_in_part_resumes_at_its_first_missing_line(cli, broker):
    failed = cli("produce", "t", "-i", "json", stdin=to_partitions(0, 0, 9, 1, 0), code=1)

    assert (3, [1, 2, 5]) == (resume_line(failed.err), stored_numbers(broker))
    assert "through line 5 may already be stored" in failed.err


def test_a_batch_whose_response_was_lost_may_be_stored_although_its_retry_is_rejected(cli, broker):
    broker.lose_response("Produce")
    broker.error("Produce", "TOPIC_AUTHORIZATION_FAILED", nth=2)

    failed = cli("produce", "t", stdin=b"1\n2\n", code=1)

    assert (1, [1, 2]) == (resume_line(failed.err), stored_numbers(broker))
    assert "through line 2 may already be stored" in failed.err


@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_a_signal_names_the_line_in_flight_without_waiting_for_it(process, broker, number, status):
    broker.error("Produce", "REQUEST_TIMED_OUT", nth=2, times=None)
    producer = process("produce", "t", "-p", "0")
    for line in 1, 2:
        type_line(producer, b"%d" % line)
        broker.wait_for("Produce", nth=line, timeout=LIMIT_S)

    producer.send_signal(number)

    assert status == producer.wait(LIMIT_S)
    assert (
        b"Interrupted. 1 record was acknowledged. Resume at line 2, the first unacknowledged line. "
        b"That line may already be stored, but no later line is.\n" == producer.stderr.read()
    )


def test_ctrl_c_keeps_its_exit_status_if_the_reader_of_stderr_has_exited(process, broker):
    producer = process("produce", "t")
    type_line(producer, b"1")
    broker.wait_for_records("t", 1, timeout=LIMIT_S)
    producer.stderr.close()

    producer.send_signal(signal.SIGINT)

    assert 130 == producer.wait(LIMIT_S)


def test_no_further_input_is_sent_while_a_batch_is_being_retried(process, broker):
    fault = broker.error("Produce", "NOT_ENOUGH_REPLICAS", topic="t", partition=0, times=None)
    first, second = to_partitions(0, 1).splitlines()
    producer = process("produce", "t", "-i", "json")
    type_line(producer, first)
    broker.wait_for("Produce", nth=2, timeout=LIMIT_S)

    type_line(producer, second)

    broker.wait_for("Produce", nth=fault.hits + 3, timeout=LIMIT_S)
    assert [] == stored_numbers(broker)
    fault.cancel()
    producer.communicate(timeout=LIMIT_S)
    assert (0, [1, 2]) == (producer.returncode, stored_numbers(broker))


def test_with_acks_0_a_failure_names_no_line_to_resume_at(cli):
    failed = cli("produce", "t", "--acks", 0, "-K", ":", stdin=b"k:1\nmalformed\n", code=1)

    assert failed.err.endswith("so there is no way to tell which line to resume from.\n")


def test_with_acks_0_only_a_rejected_last_batch_causes_a_warning(cli, broker):
    assert "" == cli("produce", "t", "--acks", 0, stdin=b"1\n").err
    assert cli("produce", "t", "--acks", 0, stdin=b"2" * 3000).err.startswith(MAY_BE_LOST)


def test_with_acks_0_a_closed_connection_causes_one_warning_and_later_lines_are_sent(process, broker):
    producer = process("produce", "t", "--acks", "0")
    type_line(producer, b"1" * 3000)
    broker.wait_for("Produce", timeout=LIMIT_S)

    def is_reconnected():
        type_line(producer, b"2")
        return stored_numbers(broker)

    eventually(is_reconnected, "a record on a new connection")

    assert producer.stderr.readline().decode().startswith(MAY_BE_LOST)
    assert ((b"", b""), 0) == (producer.communicate(b"3" * 3000, timeout=LIMIT_S), producer.returncode)

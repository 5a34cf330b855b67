"""A reader of stderr that stalls holds up only audited changes, and loses their lines only at a stop."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from kbroker.observe.stderr import WAITING_BYTES_MAX, LineBuffer
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.protocol.messages.own import RestoreRecordsRequest
from kbroker.protocol.messages.topics import (
    CreatableTopic,
    CreateTopicsRequest,
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from kbroker.protocol.records import build_batch, record
from tests.support.broker_process import LIMIT_S, BrokerProcess
from tests.support.peers import ROOT
from tests.support.raw_client import RawClient, error_codes, produce_request


def test_ordinary_lines_beyond_the_buffer_are_counted_and_essential_ones_are_kept_in_order():
    (reading, writing), reports = os.pipe(), []
    buffer = LineBuffer(writing, reports.append)
    for number in range(4000):
        buffer.write(b"%999d\n" % number, essential=number % 2 == 0)
    assert not buffer.has_room

    with open(reading, "rb") as reader, ThreadPoolExecutor() as threads:
        read = threads.submit(reader.read)
        assert 0 == buffer.close(LIMIT_S)
        os.close(writing)
        numbers = list(map(int, read.result(LIMIT_S).split()))

    assert sorted({*numbers, *range(0, 4000, 2)}) == numbers
    assert [4000 - len(numbers)] == reports
    assert buffer.has_room


@pytest.fixture
def full_pipe():
    """Give the writing end of a pipe that has no room, and is not read."""
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writing, bytes(4096))
    os.set_blocking(writing, True)
    yield writing
    os.close(reading)
    os.close(writing)


def run_buffered(inside, after="", **streams):
    """Run statements in a process, inside `buffered` and after it."""
    script = f"""
import logging, sys, threading
from kbroker.observe import stderr
stderr.DRAIN_SECONDS = 0.05
with stderr.buffered(print):
    {inside}
{after}
"""
    return subprocess.run([sys.executable, "-c", script], cwd=ROOT, timeout=LIMIT_S, **streams)


def test_a_terminal_gets_its_lines_when_no_further_thread_can_start(monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    screen, terminal = os.openpty()
    with open(screen, "rb", buffering=0) as reader, open(terminal, "wb"):
        buffer = LineBuffer(terminal, print)
        monkeypatch.setattr("threading.Thread.start", refuse)

        buffer.write(b"one", essential=True)

        assert 0 == buffer.close(LIMIT_S)
        assert b"one" == reader.read(100)


def test_lines_for_a_reader_that_has_gone_are_discarded():
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "wb"):
        buffer = LineBuffer(writing, print)

        buffer.write(b"short\n", essential=True)
        buffer.write(bytes(WAITING_BYTES_MAX), essential=True)

        assert (0, True) == (buffer.close(LIMIT_S), buffer.has_room)


@pytest.mark.slow
def test_what_others_print_to_a_stalled_pipe_blocks_neither_the_process_nor_its_exit(full_pipe):
    inside = (
        "logging.getLogger('asyncio').error('slow'); print('ready', flush=True); stderr.write('audit', True)"
    )

    ended = run_buffered(inside, "sys.exit('kbroker ended')", stdout=full_pipe, stderr=full_pipe)

    assert 1 == ended.returncode


@pytest.mark.slow
def test_what_others_print_reaches_a_reader_in_order_with_the_log():
    inside = "stderr.write('1\\n'); print(2, 'é', file=sys.stderr); print(3); stderr.write('4\\n')"

    ended = run_buffered(inside, "sys.exit('5')", stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    assert "1\n2 é\n3\n4\n5\n" == ended.stdout.decode()


@pytest.mark.slow
def test_a_broker_whose_stderr_is_not_read_stops_and_counts_its_lost_audit_lines(tmp_path, full_pipe):
    options = ["--data-dir", tmp_path, "--port", "0", "--set", "kbroker.audit.log=stderr"]
    command = [sys.executable, "-m", "kbroker", "start", *options]
    with (
        subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=full_pipe, text=True) as broker,
        ThreadPoolExecutor() as threads,
    ):
        try:
            ready = threads.submit(broker.stdout.readline).result(LIMIT_S)
            with RawClient(("127.0.0.1", int(ready.split(",")[0].rpartition(":")[2]))) as admin:
                admin.create("one")
                admin.create("two")

            broker.terminate()

            assert 0 == broker.wait(LIMIT_S)
            assert "kbroker lost 2 audit lines: its stderr is not read\n" == broker.stdout.read()
        finally:
            broker.kill()


@pytest.mark.slow
def test_a_broker_serves_records_while_changes_wait_for_the_reader_of_its_audit_log(tmp_path):
    broker, topic = BrokerProcess(tmp_path, kbroker_audit_log="stderr"), "t" * 200
    os.mkfifo(broker.log)
    reading = os.open(broker.log, os.O_RDONLY | os.O_NONBLOCK)
    os.set_blocking(reading, True)
    # One request, so that all its changes begin while there is room.
    count = WAITING_BYTES_MAX // 300
    deletions = [DeleteRecordsPartition(partition_index=0, offset=0)] * count
    with open(reading, "rb") as reader, ThreadPoolExecutor() as threads, closing(broker):
        broker.start()
        with (
            RawClient(("127.0.0.1", broker.port)) as admin,
            RawClient(("127.0.0.1", broker.port)) as producer,
        ):
            admin.create(topic)
            admin.ask(
                DeleteRecordsRequest(
                    topics=[DeleteRecordsTopic(name=topic, partitions=deletions)], timeout_ms=60_000
                ),
                2,
            )
            late = CreatableTopic(name="late", num_partitions=1, replication_factor=1)
            admin.send(CreateTopicsRequest(topics=[late], timeout_ms=60_000), 7)

            assert [0] == error_codes(producer.ask(produce_request(topic, build_batch([record(b"x")])), 9))
            producer.ask(
                MetadataRequest(
                    topics=[MetadataRequestTopic(name="automatic")], allow_auto_topic_creation=True
                ),
                8,
            )
            restored = producer.ask(RestoreRecordsRequest(topic=topic), 0)
            assert "reads the broker's stderr has stalled" in restored.error_message
            assert admin.silent()
            assert [topic] == [each.name for each in producer.ask(MetadataRequest(topics=None), 8).topics]
            read = threads.submit(reader.read)
            assert 0 == admin.receive().topics[0].error_code

        assert 0 == broker.stop()
        assert count + 2 == read.result(LIMIT_S).count(b'"audit": "changed"')

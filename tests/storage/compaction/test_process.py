"""Rounds of compaction in a process of their own, and at a pace."""

from __future__ import annotations

import gc
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import msgspec
import pytest

from kbroker.protocol.records import RecordBatch, build_batch, record
from kbroker.storage.compaction.cleaner import Cleaned, Finished, Job, Stopped, Uncleanable, Written
from kbroker.storage.compaction.process import GROWTH_BYTES_MAX, ProcessRound, Task, command
from kbroker.storage.compaction.thread import Pacer, ThreadRound
from kbroker.storage.files.disk import RealDisk
from kbroker.storage.log import PartitionLog
from tests.support.compacting import job, recording_processes, records
from tests.support.storage import TOPIC_ID, TP, Broker, config

CONFIG = config(cleanup_policy=("compact",), segment_bytes=600, file_delete_delay_ms=0)
FAST = 1e300
ENDS_S_MAX = 60


@pytest.fixture
def broker(tmp_path: Path) -> Broker:
    made = Broker(RealDisk(), str(tmp_path / "data"))
    made.directory.open(0, "cluster")
    return made


@pytest.fixture
def processes():
    with recording_processes() as started:
        yield started


def filled(broker: Broker) -> PartitionLog:
    log = broker.directory.log(TP, TOPIC_ID, CONFIG)
    for number in range(30):
        of = [record(b"at %d" % number, key=b"k%d" % (number % 3))]
        log.append(RecordBatch(memoryview(bytearray(build_batch(of)))), 0)
    broker.settle()
    return log


def test_a_process_makes_the_same_segments_as_a_thread(broker):
    log = filled(broker)
    asked = job(log)
    thread = ThreadRound(broker.disk, asked, FAST, lambda: 0.0)
    expected = [thread.next(), thread.next()]
    content = broker.disk.read(f"{log.folder}/{0:020d}.log.cleaned")

    process = ProcessRound(asked, FAST)
    outcomes = [process.next(), process.next()]
    process.close()

    assert expected == outcomes
    assert [Cleaned, Finished] == [type(outcome) for outcome in outcomes]
    assert content == broker.disk.read(f"{log.folder}/{0:020d}.log.cleaned")
    swapped: list[bool] = []
    log.swap(outcomes[0], log.truncations, swapped.append)  # type: ignore[arg-type]
    broker.settle()
    assert [True] == swapped
    assert [27, 28, 29] == [each.offset for each in records(log)][-3:]


def test_a_process_reports_each_megabyte_also_of_an_unchanged_beginning(broker):
    log = broker.directory.log(TP, TOPIC_ID, config(cleanup_policy=("compact",), segment_bytes=4 << 20))
    for key in b"abcdeef":
        of = [record(bytes([key]) * 650_000, key=bytes([key]))]
        log.append(RecordBatch(memoryview(bytearray(build_batch(of)))), 0)
    broker.settle()
    process = ProcessRound(job(log), FAST)

    outcomes = [process.next() for _ in range(4)]
    process.close()

    assert [Written, Written, Cleaned, Finished] == [type(outcome) for outcome in outcomes]
    old = broker.disk.read(log.segments[0].paths[0])
    size = len(old) // 6
    assert old[: 4 * size] + old[5 * size :] == broker.disk.read(outcomes[0].path)


def finished(round_: ProcessRound) -> ProcessRound:
    while not isinstance(round_.next(), Finished):
        pass
    return round_


def test_a_round_takes_over_the_process_of_a_finished_round(broker, processes):
    # These producers make the task too large for one read from a pipe.
    asked = job(filled(broker), producers=dict.fromkeys(range(10_000), (0, 0)))
    first = ProcessRound(asked, FAST)
    expected = [first.next(), first.next()]

    second = ProcessRound(asked, FAST, after=first)
    first.close()

    assert expected == [second.next(), second.next()]
    assert [None] == [each.poll() for each in processes]
    if sys.platform == "linux":  # an open file would keep the space of a deleted log
        opened = [os.readlink(each) for each in Path(f"/proc/{processes[0].pid}/fd").iterdir()]
        assert [] == [path for path in opened if path.startswith(asked.folder)]
    second.close()
    assert [-signal.SIGKILL] == [each.returncode for each in processes]


def test_the_next_round_of_a_process_runs_its_own_job(broker):
    log = filled(broker)
    first = finished(ProcessRound(job(log), FAST))

    second = ProcessRound(job(log, last=1), FAST, after=first)

    assert [log.segments[0].base] == [base for base, _ in second.next().replaced]
    assert log.segments[1].base == second.next().end
    second.close()


def test_a_round_leaves_no_pipe_open(broker):
    asked = job(filled(broker))
    gc.collect()  # so that no file of an earlier test is closed meanwhile
    before = set(os.listdir("/dev/fd"))

    finished(ProcessRound(asked, FAST)).close()

    assert set(os.listdir("/dev/fd")) <= before


def test_a_process_that_dies_during_a_round_is_not_replaced(broker, processes):
    round_ = ProcessRound(job(filled(broker)), FAST)
    assert isinstance(round_.next(), Cleaned)
    processes[0].kill()
    processes[0].wait(ENDS_S_MAX)

    with suppress(OSError):  # unless the process had already written its last outcome
        round_.next()

    round_.close()
    assert 1 == len(processes)


def test_a_round_does_not_take_over_a_process_that_is_being_killed(broker, processes, monkeypatch):
    asked = job(filled(broker))
    first = finished(ProcessRound(asked, FAST))
    monkeypatch.setattr(processes[0], "kill", lambda: None)  # the signal has not arrived yet
    first.stop()

    finished(ProcessRound(asked, FAST, after=first)).close()

    assert [0, -signal.SIGKILL] == [each.returncode for each in processes]


@pytest.mark.slow
def test_a_process_ends_after_a_round_that_needed_much_memory(broker, processes):
    log = broker.directory.log(TP, TOPIC_ID, CONFIG)
    keys = GROWTH_BYTES_MAX // 100
    for first in range(0, keys, 5000):
        of = [record(b"", key=b"%032d" % number) for number in range(first, first + 5000)]
        log.append(RecordBatch(memoryview(bytearray(build_batch(of)))), 0)
    broker.settle()

    large = finished(ProcessRound(job(log, buffer_bytes=1 << 30), FAST))
    assert [0] == [each.returncode for each in processes]
    small = finished(ProcessRound(job(log, last=1), FAST, after=large))

    assert [0, None] == [each.poll() for each in processes]
    small.close()


def test_an_internal_error_ends_the_process_with_status_1():
    with subprocess.Popen(command(), stdin=subprocess.PIPE, stderr=subprocess.DEVNULL) as running:
        running.stdin.write(b"{}\n")
        running.stdin.flush()

        assert 1 == running.wait(ENDS_S_MAX)


def test_the_process_reports_a_damaged_log_as_uncleanable(broker, processes):
    log = filled(broker)
    path = Path(log.segments[0].paths[0])
    raw = bytearray(path.read_bytes())
    raw[70] ^= 1
    path.write_bytes(raw)

    with pytest.raises(Uncleanable, match="CRC"):
        ProcessRound(job(log), FAST).next()
    assert [0] == [each.returncode for each in processes]


def test_an_os_error_in_the_process_keeps_its_errno(broker):
    log = filled(broker)
    asked = job(log)
    os.remove(log.segments[0].paths[0])

    with pytest.raises(FileNotFoundError):
        ProcessRound(asked, FAST).next()


def test_a_killed_process_raises_os_error(broker, processes):
    process = ProcessRound(job(filled(broker)), 1.0)  # a byte a second: it does not end by itself
    process._begin()
    os.kill(processes[0].pid, signal.SIGKILL)

    with pytest.raises(OSError, match="exited with status -9"):
        process.next()


def test_a_stop_ends_the_process(broker, processes):
    process = ProcessRound(job(filled(broker)), 1.0)
    process._begin()

    process.stop()

    with pytest.raises(Stopped):
        process.next()
    assert -signal.SIGKILL == processes[0].wait(ENDS_S_MAX)
    process.close()


def test_a_stop_while_the_process_starts_ends_it(broker, processes, monkeypatch):
    process = ProcessRound(job(filled(broker)), FAST)
    monkeypatch.setattr(f"{ProcessRound.__module__}.command", lambda: process.stop() or command())

    with pytest.raises(Stopped):
        process.next()
    assert [-signal.SIGKILL] == [each.returncode for each in processes]


def test_a_stop_before_the_round_starts_no_process(broker, processes):
    process = ProcessRound(job(filled(broker)), FAST)
    process.stop()

    with pytest.raises(Stopped):
        process.next()
    process.close()
    assert [] == processes


def test_the_process_ends_with_the_broker(broker):
    """Whoever holds the other end of its stdin is gone: nobody wants what it makes."""
    task = msgspec.json.encode(Task(job(filled(broker)), 1.0)) + b"\n"
    with subprocess.Popen(command(), stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as running:
        assert running.stdin is not None
        running.stdin.write(task)
        running.stdin.close()

        assert 0 == running.wait(ENDS_S_MAX)


KILLED_BROKER = """
import os, signal
from kbroker.storage.compaction.process import ProcessRound
compaction = ProcessRound(None, 1.0)
running = compaction._begin()._popen
running.send_signal(signal.SIGSTOP)
print(running.pid, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="other systems leave it to the process")
def test_a_process_that_gets_no_cpu_ends_with_a_killed_broker():
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", KILLED_BROKER], **pipes) as killed:
        try:
            # Both processes have that stderr, so it ends with the later one.
            _, errors = killed.communicate(timeout=ENDS_S_MAX)
        except subprocess.TimeoutExpired as late:
            os.kill(int(late.stdout), signal.SIGKILL)
            raise

    assert (-signal.SIGKILL, b"") == (killed.returncode, errors)


def test_the_pacer_limits_bytes_per_second():
    now, waits = [0.0], []

    def wait(seconds: float) -> None:
        waits.append(seconds)
        now[0] += seconds

    pacer = Pacer(100.0, lambda: now[0], wait)
    for _ in range(5):
        pacer.count_bytes(50)

    assert 2.5 == pytest.approx(now[0])
    assert max(waits) <= 1.0
    now[0] += 10.0
    pacer.count_bytes(50)
    assert 12.5 == pytest.approx(now[0])


def test_a_throttled_thread_can_be_stopped(broker):
    asked: Job = job(filled(broker))
    round_ = ThreadRound(broker.disk, asked, 1.0, lambda: 0.0)
    round_.stop()

    with pytest.raises(Stopped):
        round_.next()

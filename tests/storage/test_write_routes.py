"""The disk operations that follow an append, in each situation. `write_routes.txt` has them as a table.

After an intended change, `python -m tests.storage.test_write_routes` writes the table anew: read its diff.
"""

from __future__ import annotations

from itertools import product
from pathlib import Path

import pytest

from kbroker.storage.flushing.write_buffers import BUFFERED_SECONDS_MAX
from kbroker.storage.journal import segment_syncs
from kbroker.storage.log_writer import SLOW_WRITE_SECONDS
from tests.support.journalled import LARGE, Logs
from tests.support.storage import batch

TABLE = Path(__file__).with_name("write_routes.txt")
HEAD = """\
# broker | KB of the batches of one turn | acks | receive buffer | disk | what happens, by stage
# The stages are the append, the reuse of the buffer, the end of a turn, a thread, and the threads a second later.
# READABLE, WRITTEN and FLUSHED stand where that offset reaches the log's end.
"""
BROKERS = ("no fsync", "quiet", "busy", "journal full")
BATCHES = ("1", "9", "40", "300", "1+40", "9+300", "300+1", "30+30+30+30+30")
JOURNAL_BYTES = 512 << 10


def prepare(broker: str, disk: str) -> Logs:
    logs = Logs(partitions=2).start(journal_bytes=JOURNAL_BYTES, fsync=broker != "no fsync")
    if broker in ("busy", "journal full"):
        for _ in range(5):  # this traffic allows tails
            logs.write(1, size=20_000)
    if broker == "journal full":
        fill_journal(logs)
    if disk == "slow":
        write_slowly(logs)
    return logs


def fill_journal(logs: Logs) -> None:
    """Write while the retirement of the other file hangs, until no batch fits."""
    threads, flusher = logs.broker.threads, logs.directory.flusher
    run = threads.run
    threads.run = lambda work, done: getattr(work, "func", None) is segment_syncs._sync or run(work, done)
    for size in (30_000, 20):
        before = flusher.own_syncs
        for _ in range(50):
            if flusher.own_syncs == before:
                logs.write(1, size=size)
        assert before + 1 == flusher.own_syncs


def write_slowly(logs: Logs) -> None:
    def take_time(what, path):
        logs.broker.clock.now_ms += round(2000 * SLOW_WRITE_SECONDS)

    logs.disk.fail = take_time
    logs.write(0, size=LARGE)
    logs.disk.fail = None


class Recorder:
    """Collects the operations on log 0 and on the journal, and the offsets that they raise."""

    def __init__(self, logs: Logs) -> None:
        self._logs = logs
        self._seen = len(logs.disk.log)
        self._offsets = ["readable", "written", "flushed"]
        self.stages: list[str] = []

    def note(self, stage: str) -> None:
        log, operations = self._logs.logs[0], self._logs.disk.log
        events = [
            f"{what} {'segment' if path.endswith('.log') else 'journal'}"
            for what, path in operations[self._seen :]
            if path == log.segments[-1].log_path or path in self._logs.journal.paths
        ]
        self._seen = len(operations)
        while self._offsets and getattr(log, self._offsets[0]) == log.end:
            events.append(self._offsets.pop(0).upper())
        if events:
            self.stages.append(f"{stage}: {', '.join(events)}")


def route(broker: str, batches: str, acks: str, buffer: str, disk: str) -> str:
    logs = prepare(broker, disk)
    log, turn, recorder = logs.logs[0], logs.broker.turn, Recorder(logs)
    sent = []
    if buffer == "lent":
        turn.lend()
    for size in batches.split("+"):
        value = logs.appended[0][log.end] = b"v" * 1000 * int(size)
        sent.append(batch(value))
        log.append(sent[-1], 0)
        if acks == "1":
            log.writer.write_through()
    recorder.note("append")
    turn.take_back()
    for each in sent:
        each.view[:] = bytes(each.size)
    recorder.note("reuse")
    for _ in range(10):
        turn.run()
        recorder.note("turn")
        logs.broker.threads.step()
        recorder.note("thread")
    logs.broker.clock.advance(round(1000 * BUFFERED_SECONDS_MAX))
    logs.settle()
    recorder.note("later")

    if broker != "no fsync":
        logs.power_cut()
    assert logs.appended[0] == logs.values(0)
    return "; ".join(recorder.stages)


def rows_of(broker: str) -> list[str]:
    situations = product([broker], BATCHES, ("all", "1"), ("lent", "own"), ("quick", "slow"))
    return [" | ".join([*situation, route(*situation)]) for situation in situations]


@pytest.mark.parametrize("broker", BROKERS)
def test_a_batch_causes_the_disk_operations_of_the_table_and_is_stored_as_it_came(broker):
    assert [row for row in TABLE.read_text().splitlines() if row.startswith(broker)] == rows_of(broker)


if __name__ == "__main__":
    TABLE.write_text(HEAD + "".join(f"{row}\n" for broker in BROKERS for row in rows_of(broker)))

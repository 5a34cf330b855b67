"""After any rollback, a log's epochs, producers and transactions equal those that its batches alone give."""

from __future__ import annotations

import errno
from contextlib import nullcontext, suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kbroker.errors import KafkaError
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import TOPIC_ID, TP, Broker, batch, config, region_bytes
from tests.support.transactions import Writer, all_aborted, tiny_pages

pytestmark = pytest.mark.slow

CONFIG = config(segment_bytes=500)
STEPS = st.lists(
    st.tuples(st.sampled_from(["send", "send", "commit", "abort", "idempotent", "epoch"]), st.integers(1, 3)),
    min_size=3,
    max_size=12,
)


class Life:
    """A log, and the ways in which its end goes back. Each appends `steps` first; `at` chooses an offset."""

    def __init__(self, disk):
        self.disk = disk
        self.broker = Broker(disk)
        self.broker.directory.open(0, "cluster")
        self.log = self.broker.directory.log(TP, TOPIC_ID, CONFIG)
        self.writer = Writer(self.log)

    def append(self, steps):
        writer = self.writer
        for step, producer in steps:
            if step == "epoch":
                writer.epoch += 1
                writer.plain()
            elif step == "idempotent":
                fields = writer.transactional(10 + producer, 2) | {"transactional": False}
                self.log.append(batch(b"a", b"b", **fields), writer.epoch)
            else:
                getattr(writer, step)(producer)

    def commit(self, steps):
        self.append(steps)
        self.broker.directory.checkpoint()
        self.broker.settle()
        if self.log.transactions is not None:
            self.log.transactions.note_watermark(self.log.flushed)

    def failed_write(self, steps, at):
        self._fail(steps, "append", errno.ENOSPC)

    def failed_fsync(self, steps, at):
        self._fail(steps, "sync", errno.EIO)

    def _fail(self, steps, operation, code):
        end = self.log.end
        ends = (".log", "journal.0", "journal.1") if operation == "sync" else ".log"  # a flush takes either
        self.disk.fail = lambda what, path: code if what == operation and path.endswith(ends) else None
        with suppress(KafkaError):
            self.append(steps)
        self.broker.settle()
        self.disk.fail = None
        self.broker.clock.advance(2000)
        assert end == self.log.end

    def truncation(self, steps, at):
        self.append(steps)
        self.log.truncate_to(self.log.start + at % (self.log.end - self.log.start))

    def restart(self, steps, at):
        self.append(steps)
        self.log.restart_at(at)


def rebuilt(log):
    """Return a log that recovery has made of the batches of `log`, without any other file."""
    disk = MemoryDisk()
    first = Life(disk)
    first.log.restart_at(log.start)
    first.broker.settle()
    offset = log.start
    while (region := log.read(offset, up_to=log.end, max_bytes=1 << 20)) is not None:
        first.log.segments[0].file.append([region_bytes(region)])
        offset = log.end_of(region, offset)
    disk.crash("all")
    return Life(disk).log


def state_of(log):
    log.producers.read_earlier_batches()
    transactions = log.transactions
    return {
        "end": log.end,
        "epochs": (log.epochs.pairs, log.derived.last_epoch),
        "producers": log.producers.producers,
        "open": [] if transactions is None else list(transactions.open.items()),
        "aborted": all_aborted(log),
    }


@pytest.mark.parametrize("budget", [nullcontext, tiny_pages])
@pytest.mark.parametrize("last", ["failed_write", "failed_fsync", "truncation", "restart"])
@settings(max_examples=25, deadline=None)
@given(
    earlier=st.lists(st.sampled_from(["failed_write", "truncation", "restart"]), max_size=2), data=st.data()
)
def test_the_state_after_a_rollback_equals_one_rebuilt_from_the_log(budget, last, earlier, data):
    life = Life(MemoryDisk())
    for rollback in [*earlier, last]:
        with budget():
            life.commit(data.draw(STEPS))

            getattr(life, rollback)(data.draw(STEPS), data.draw(st.integers(0, 60)))

        assert state_of(rebuilt(life.log)) == state_of(life.log)

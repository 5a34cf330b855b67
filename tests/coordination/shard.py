"""A `StateMachineLog` on a partition in memory, with a table as its state machine."""

from __future__ import annotations

from kbroker.cooperative import JobSemaphore
from kbroker.coordination.newest_records import KeyRules
from kbroker.coordination.state_machine_log import LogState, StateMachineLog
from kbroker.protocol import compression
from kbroker.protocol.records import Record, RecordBatch, build_batch
from tests.support.partitions import Stand
from tests.support.storage import config


class Table:
    """A machine that keeps the last value of each key, and what it was told."""

    key_rules = KeyRules(transactional=frozenset({0xFFFF}))  # keys too short for a type

    def __init__(self):
        self.rows = {}
        self.story = []

    def decode(self, key, value):
        return None if key == b"mute" else (key, value)

    def reset(self):
        self.rows = {}
        self.story.append("reset")

    def apply(self, said, producer_id=-1):
        key, value = said
        if producer_id >= 0:
            self.story.append((producer_id, key))
            return
        self.rows[key] = value
        if value is None:
            del self.rows[key]

    def finish(self):
        self.story.append("finish")
        yield 1

    def loaded(self):
        self.story.append("loaded")

    def failed(self, error):
        self.story.append(error.code)


class Bench:
    """A shard on a partition of its own, loaded."""

    def __init__(self, stand=None, *, load=True, table=None, codec=compression.NONE, **topic):
        self.stand = stand or Stand(topic=config(**topic))
        self.table = table or Table()
        self.responses = {}
        self.state_log = StateMachineLog(
            self.stand.partition,
            self.table,
            turn=self.stand.broker.turn,
            threads=self.stand.broker.threads,
            clock=self.stand.clock,
            timeout_ms=lambda: 5000,
            loaders=JobSemaphore(1, self.stand.broker.scheduler.shards),
            codec=codec,
        )
        if load:
            self.state_log.load()
            self.settle()

    def settle(self):
        for _ in range(1000):
            self.stand.settle()
            if all(when > self.stand.clock.monotonic() for when, _ in self.stand.clock.timers):
                return
            self.stand.clock.advance(0)

    def put(self, name, *records, divisible=True):
        """Append; under `name` its answer will be noted, and the rows change when it counts."""

        def done(error):
            assert name not in self.responses, f"{name} is answered again"
            self.responses[name] = error

        def committed():
            for each in records:
                self.table.apply(each)

        self.state_log.append(list(records), done, committed, divisible=divisible)

    def reread(self):
        """Return the state that another state machine loads from the same log."""
        other = Bench(self.stand)
        assert LogState.SERVING is other.state_log.state
        return other.table.rows


def append(stand, data):
    """Append a batch as another broker wrote it."""
    stand.log.append_fetched(RecordBatch(memoryview(bytearray(data))))


def at(offset, key, value=b""):
    return Record(offset, 1000, key, value)


MARKERS = {"abort": b"\0\0\0\0", "commit": b"\0\0\0\1"}


def marker(base, producer_id, how):
    return build_batch(
        [at(base, MARKERS[how], bytes(6))],
        base_offset=base,
        epoch=0,
        producer_id=producer_id,
        producer_epoch=0,
        transactional=True,
        control=True,
    )

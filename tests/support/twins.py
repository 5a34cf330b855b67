"""Two brokers in the same state, of which only one has the fast path. Both get every event."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from kbroker.model import Endpoint
from kbroker.server.apis import APIS
from kbroker.server.request_meters import RequestMeters
from tests.support.acls import AUTHORIZER
from tests.support.in_memory_broker import PLAIN, InMemoryBroker
from tests.support.served import Stand, passed
from tests.support.storage import region_bytes

WITHOUT_FAST_PATH = APIS | {0: APIS[0]._replace(fast_path_of=None)}
READ_BYTES = 1 << 16
TURNS = 12  # more than any request of the tests has steps


class Twin:
    """A broker with ACLs, quotas and meters on a disk in memory, and one client's connection."""

    def __init__(self, folder: Path, apis: Any, *, fsync: bool) -> None:
        folder.mkdir()
        self._audit = folder / "audit.log"
        options = {"allow.everyone.if.no.acl.found": "true", "kbroker.audit.log": str(self._audit)}
        self.house = house = InMemoryBroker(AUTHORIZER | options, fsync=fsync)
        self.disk = house.disk
        house.register(2, Endpoint(PLAIN.listener, "second", 9292, PLAIN.protocol))
        self._meters = RequestMeters(house.clock)
        self._stand = Stand(house, apis, meters=self._meters)
        self.wire = self._stand.wire()

    def send(self, frames: bytes) -> None:
        """Let frames arrive, on a new connection if the last one has closed. Only the first step is taken."""
        if self.wire.ends:
            self.wire = self._stand.wire()
        self.wire.arrive(*(frames[at : at + READ_BYTES] for at in range(0, len(frames), READ_BYTES)))

    def run(self) -> None:
        """Let the loop do all that it can without threads."""
        for _ in range(TURNS):
            self.house.loop.step()
            self.wire.run()

    def settle(self) -> None:
        """Let threads write and sync, too."""
        for _ in range(3):
            self.run()
            self.house.broker.settle()
        self.run()

    def advance(self, ms: int) -> None:
        self.house.clock.advance(ms)

    @property
    def passed(self) -> int:
        return passed(self.wire.connection)

    def seen(self) -> dict[str, Any]:
        """All that a client or an operator can see, but for the logs' bytes."""
        house, meter = self.house, self._meters.of(0)
        now = house.clock.monotonic()
        return {
            "responses": self.wire.sent,
            "closed": [repr(error) for error in self.wire.ends],
            "reads": self.wire.net.reads(self.wire.sock),
            "offsets": {each.tp: (each.log.end, each.high_watermark) for each in house.partitions},
            "traffic": {name: (of.bytes_in, of.records_in) for name, of in house.partitions.traffic.items()},
            "requests": (meter.durations.counts, meter.errors),
            "usage": {whose: rate.value(now) for whose, (_, rate) in house.quotas._meters.items()},
            "throttled": house.quotas.throttle_seconds,
            "denials": house.services.authorizer.denials,
            "audit": self._audit.read_text(),
        }

    def logs(self) -> dict[str, bytes]:
        """The batches of each open partition, as a reader gets them."""
        found = {}
        for each in self.house.partitions:
            found[str(each.tp)], offset = b"", each.log.start
            while offset < each.log.written:
                region = each.log.read(offset, up_to=each.log.written, max_bytes=1 << 30, min_one=True)
                found[str(each.tp)] += region_bytes(region)
                offset = each.log.end_of(region, offset)
        return found


class Twins:
    """The broker with the fast path, and the one without."""

    def __init__(self, folder: Path, *, fsync: bool = False) -> None:
        self.passing = Twin(folder / "passing", APIS, fsync=fsync)
        self.common = Twin(folder / "common", WITHOUT_FAST_PATH, fsync=fsync)

    def do(self, event: Callable[[Twin], object]) -> None:
        """Give both an event, and compare them when their loops have come to rest."""
        for twin in (self.passing, self.common):
            event(twin)
            twin.run()
        assert self.common.seen() == self.passing.seen()

    def send(self, frames: bytes) -> None:
        self.do(lambda twin: twin.send(frames))

    def settle(self) -> None:
        """Let threads work, and compare the logs too."""
        self.do(Twin.settle)
        assert self.common.logs() == self.passing.logs()

"""`Admin`: the admin port of one broker with all that it shows."""

from __future__ import annotations

from kbroker.admin.http import Parts
from kbroker.admin.loop_delay import LoopDelay
from kbroker.admin.pages import Pages
from kbroker.admin.port import AdminPort
from kbroker.admin.sources import Sources
from kbroker.cooperative import Scheduler
from kbroker.observe.health import Health
from kbroker.seams import Clock, Disk, Net


class Admin:
    """The admin port on `host`, from `open` to `close`. Port 0: any free one; `port` tells which."""

    def __init__(
        self,
        host: str,
        port: int,
        health: Health,
        *,
        net: Net,
        clock: Clock,
        disk: Disk,
        scheduler: Scheduler,
    ) -> None:
        self._health = health
        self._disk = disk
        self._scheduler = scheduler
        self._loop_delay = LoopDelay(clock)
        self._sources: Sources | None = None
        pages = Pages(health, self._metrics)
        self._port = AdminPort(host, port, pages.respond, net=net, clock=clock, queue=scheduler.background)

    @property
    def port(self) -> int:
        """The port that it is open on."""
        return self._port.port

    def open(self) -> None:
        """Answer requests from now on. StartError where the port cannot be bound."""
        self._port.open()

    def show(self, sources: Sources | None) -> None:
        """Show the metrics of these parts beside those of the process; None: no longer."""
        self._sources = sources

    def close(self) -> None:
        """Stop answering. Idempotent."""
        self._port.close()
        self._loop_delay.stop()

    def _metrics(self) -> Parts:
        # A port that only answers health checks needs neither prometheus-client nor a timer.
        from kbroker.admin import scrape

        self._loop_delay.start()
        yield from scrape.process_metrics(
            self._health, self._loop_delay.durations, self._scheduler, self._disk
        )
        if self._sources is not None:
            yield from scrape.broker_metrics(self._sources)

"""`Heartbeats`: sends this broker's heartbeats, maintains its lease, and passes received heartbeats to the controller."""

from __future__ import annotations

from collections.abc import Callable
from math import ceil, inf

import msgspec

from kbroker.cluster.controller.host import ControllerHost
from kbroker.cluster.delays import DelayMeter, Delays
from kbroker.cluster.lease import Lease
from kbroker.cluster.peers import Channel, Peers
from kbroker.cluster.raft.log import RaftLog
from kbroker.cluster.sessions import long_session_seconds
from kbroker.config import Settings
from kbroker.errors import ProtocolError
from kbroker.model import NO_BROKER, BrokerId
from kbroker.seams import Clock, Timer


class Heartbeat(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A broker's sign of life to the controller."""

    epoch: int
    ready: bool  # whether the broker has recovered its logs, and wants to be unfenced
    sent_at: float  # the send time on the sender's monotonic clock
    writable: bool = True  # False if the broker's disk is full or its metadata log is stuck
    current: bool = True  # False if the broker cannot keep up with the metadata log
    unreached: list[int] = []  # the brokers that the sender cannot fetch from
    delays: Delays | None = None


class Grant(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The controller's response to a heartbeat: a lease, during which missed heartbeats cannot get the broker fenced."""

    # The end of the lease, on the monotonic clock of the broker that sent the heartbeat.
    until: float
    # The index of the last metadata log entry that the controller has applied.
    log_index: int = 0
    # The index of the last entry that changed a broker or a partition leader, or deleted a topic. The lease takes
    # effect once the receiver has applied that entry. A controller before 0.14.0 sends None. Such a broker can win an
    # election if it returns without its upgrade, and rejecting its grants would leave clients without any leader.
    leaders_index: int | None = None


_decoder: msgspec.msgpack.Decoder[Heartbeat | Grant] = msgspec.msgpack.Decoder(Heartbeat | Grant)


class Heartbeats:
    """Sends and receives the heartbeats and lease grants on the CONTROL channel."""

    def __init__(
        self,
        log: RaftLog,
        peers: Peers,
        controller_host: ControllerHost,
        meter: DelayMeter,
        *,
        settings: Settings,
        clock: Clock,
        on_lease: Callable[[], None],
        writable: Callable[[], bool],
        unreached: Callable[[], list[int]],
    ) -> None:
        self._log = log
        self._peers = peers
        self._controller_host = controller_host
        self._meter = meter
        self._clock = clock
        self._writable = writable
        self._unreached = unreached
        self._told_unreached: list[int] = []
        self._on_lease = on_lease
        self._beat_seconds, self._tick_seconds = controller_host.beat_seconds, controller_host.tick_seconds
        self._epoch: int | None = None  # the broker epoch of the current registration
        self._ready = False
        self._beat_at = -inf
        self._was_leased = False  # whether the broker had a lease at the last tick
        self.leases_lost = 0
        self._lease = Lease(behind_ticks=ceil(long_session_seconds(settings) / 2 / self._tick_seconds))
        self._timer: Timer = clock.call_at(clock.monotonic() + self._tick_seconds, self._tick)
        log.on_leader(self._beat)
        log.on_applied(self._applied)
        peers.on_message(Channel.CONTROL, self._received)
        peers.on_connected(self._connected)

    @property
    def leased(self) -> bool:
        """Whether this broker holds an unexpired lease from the controller, and its metadata log is not stuck."""
        return self._clock.monotonic() < self._lease.until and not self._log.is_stuck

    @property
    def is_in_touch(self) -> bool:
        """Whether the broker has a lease, or has a lease grant that only waits for metadata log entries to be applied."""
        return self._clock.monotonic() < self._lease.granted_until and not self._log.is_stuck

    def is_confirmed_since(self, moment: float) -> bool:
        """Return whether a majority of the voters is known to have followed the controller at or after `moment`.

        A lease starts no later than the last time that a majority acknowledged the controller, so the start of this
        broker's lease is the evidence.
        """
        broker = self._log.state.brokers.get(self._peers.node_id)
        return (
            broker is not None
            and self._lease.until - self._controller_host.sessions.lease_seconds(broker) >= moment
        )

    def registered(self, epoch: int, *, ready: bool) -> None:
        """Send a heartbeat with the broker epoch `epoch` now, and use that epoch for all later heartbeats."""
        self._epoch, self._ready = epoch, ready
        self._beat()

    def stop(self) -> None:
        """Stop sending heartbeats."""
        self._timer.cancel()
        self._epoch = None

    def _tick(self) -> None:
        now = self._clock.monotonic()
        self._timer = self._clock.call_at(now + self._tick_seconds, self._tick)
        self._lease.tick()
        was_leased, self._was_leased = self._was_leased, self.leased
        self.leases_lost += was_leased and not self._was_leased
        self._meter.tick(self._tick_seconds)
        self._controller_host.witnesses.set_has_controller(self.leased and self._log.leader != NO_BROKER)
        if (
            now >= self._beat_at
            or not self.leased
            or not self._writable()
            or self._unreached() != self._told_unreached
        ):
            self._beat()
        if self._controller_host.active is not None:
            self._controller_host.active.tick()

    def _beat(self) -> None:
        if self._epoch is not None and self._log.leader != NO_BROKER:
            now = self._clock.monotonic()
            # Subtract half a tick, so that the next heartbeat is sent at the tick nearest to its due time.
            self._beat_at = now + self._beat_seconds - self._tick_seconds / 2
            stuck = self._log.is_stuck
            self._told_unreached = self._unreached()
            heartbeat = Heartbeat(
                self._epoch,
                self._ready,
                now,
                writable=self._writable() and not stuck,
                current=not (stuck or self._lease.is_behind),
                unreached=self._told_unreached,
                delays=self._meter.delays(),
            )
            self._send(self._log.leader, heartbeat)

    def _send(self, to: BrokerId, message: Heartbeat | Grant) -> None:
        if to == self._peers.node_id:
            self._handle(to, message)
        else:
            self._peers.send(to, Channel.CONTROL, msgspec.msgpack.encode(message))

    def _received(self, sender: BrokerId, payload: bytes) -> None:
        try:
            message = _decoder.decode(payload)
        except msgspec.MsgspecError as error:
            raise ProtocolError(f"not a heartbeat: {error}") from None
        self._handle(sender, message)

    def _handle(self, sender: BrokerId, message: Heartbeat | Grant) -> None:
        if isinstance(message, Grant):
            needed = message.log_index if message.leaders_index is None else message.leaders_index
            self._lease.granted(message.until, log_index=message.log_index, leaders_index=needed)
            self._applied()
        elif (controller := self._controller_host.active) is not None:
            self._controller_host.saw_running(sender)
            if controller.heard(
                sender,
                message.epoch,
                ready=message.ready,
                current=message.current,
                writable=message.writable,
                unreached=message.unreached,
                delays=message.delays,
            ):
                seconds = self._controller_host.sessions.lease_seconds(self._log.state.brokers[sender])
                # Shorten the lease by the time since a majority of the voters last confirmed this controller. A new
                # controller may have been elected at any time since then, and its session timeout for the broker would
                # already be running. The lease must expire before that controller fences the broker.
                seconds -= self._clock.monotonic() - self._log.confirmed_at
                until = message.sent_at + seconds
                self._send(sender, Grant(until, self._log.applied_index, self._controller_host.leaders_index))

    def _applied(self) -> None:
        if self._lease.applied(self._log.applied_index):
            self._on_lease()

    def _connected(self, peer: BrokerId) -> None:
        if peer == self._log.leader:
            self._beat()

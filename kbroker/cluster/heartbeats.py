"""`Heartbeats`: sends this broker's heartbeats, keeps its lease, and runs the `Controller` on the Raft leader."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any

import msgspec

from kbroker.cluster.controller import Controller, Decision
from kbroker.cluster.log import ReplicatedLog
from kbroker.cluster.peers import Channel, Peers
from kbroker.cluster.state import Change
from kbroker.cluster.upkeep import Upkeep
from kbroker.config import Settings
from kbroker.errors import ProtocolError
from kbroker.model import NO_BROKER, BrokerId
from kbroker.observe import logs
from kbroker.seams import Clock, Timer

logger = logs.get_logger("cluster")

TICK_SECONDS_MAX = 0.5  # by so much a silent broker is fenced later than its session ends
BEATS_PER_SESSION_MIN = 4


class Heartbeat(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A broker's sign of life to the controller."""

    epoch: int
    ready: bool  # it has recovered its logs, and wants to be unfenced
    sent_at: float  # by the sender's clock
    writable: bool = True  # False: its disk is full


class Lease(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The controller's answer: it will not fence the broker for silence before this time."""

    until: float  # by the receiver's clock


_decoder: msgspec.msgpack.Decoder[Heartbeat | Lease] = msgspec.msgpack.Decoder(Heartbeat | Lease)


class Heartbeats:
    """Both ends of the CONTROL channel."""

    def __init__(
        self,
        log: ReplicatedLog,
        peers: Peers,
        *,
        settings: Settings,
        clock: Clock,
        on_lease: Callable[[], None],
        writable: Callable[[], bool],
    ) -> None:
        self._log = log
        self._peers = peers
        self._settings = settings
        self._clock = clock
        self._writable = writable
        self._on_lease = on_lease
        self._session_seconds = settings.broker_session_timeout_ms / 1000
        self._beat_seconds = min(
            settings.broker_heartbeat_interval_ms / 1000, self._session_seconds / BEATS_PER_SESSION_MIN
        )
        self._tick_seconds = min(self._beat_seconds, TICK_SECONDS_MAX)
        self._epoch: int | None = None  # of this broker's registration
        self._ready = False
        self._beat_at = -inf
        self._leased_until = -inf
        # Kept on every broker: the one that ended may have been the controller, and its successor must know.
        self._ended: dict[int, int] = {}
        self._controller: Controller | None = None
        self._upkeep: Upkeep | None = None
        self._proposing = False
        self._timer: Timer = clock.call_at(clock.monotonic() + self._tick_seconds, self._tick)
        log.on_change(self._changed)
        peers.on_message(Channel.CONTROL, self._received)
        peers.on_connected(self._connected)
        peers.on_gone(self._gone)

    @property
    def leased(self) -> bool:
        """Whether the controller has heard of this broker within the last session."""
        return self._clock.monotonic() < self._leased_until

    def registered(self, epoch: int, *, ready: bool) -> None:
        """Send the heartbeats of this registration from now on, the first at once."""
        self._epoch, self._ready = epoch, ready
        self._beat()

    def leader_changed(self) -> None:
        """Begin or cease to be the controller, and greet the new one."""
        self._controller = self._upkeep = None
        if self._log.leader == self._peers.node_id:
            self._controller = Controller(
                self._log.state,
                session_seconds=self._session_seconds,
                tick_seconds=self._tick_seconds,
                now=self._clock.monotonic(),
            )
            self._upkeep = Upkeep(
                self._log.state, self._settings, voters=self._peers.voters, now=self._clock.monotonic()
            )
        self._beat()
        self._decide()

    def stop(self) -> None:
        """Send and decide no more."""
        self._timer.cancel()
        self._controller = self._upkeep = self._epoch = None

    def _tick(self) -> None:
        now = self._clock.monotonic()
        self._timer = self._clock.call_at(now + self._tick_seconds, self._tick)
        if self._controller is not None:
            self._controller.tick(now)
        if now >= self._beat_at or not self.leased or not self._writable():
            self._beat()
        self._decide()
        if self._upkeep is not None and self._ready and not self._proposing:
            self._carry_out(self._upkeep.decide(now))

    # -- every broker

    def _beat(self) -> None:
        if self._epoch is not None and self._log.leader != NO_BROKER:
            now = self._clock.monotonic()
            self._beat_at = now + self._beat_seconds
            self._send(self._log.leader, Heartbeat(self._epoch, self._ready, now, self._writable()))

    def _send(self, to: BrokerId, message: Heartbeat | Lease) -> None:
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

    def _handle(self, sender: BrokerId, message: Heartbeat | Lease) -> None:
        if isinstance(message, Lease):
            self._leased_until = max(self._leased_until, message.until)
            self._on_lease()
        elif self._controller is not None and self._upkeep is not None:
            self._ended.pop(sender, None)
            self._upkeep.heard(sender, writable=message.writable)
            if self._controller.heard(sender, message.epoch, ready=message.ready):
                self._send(
                    sender, Lease(message.sent_at + self._session_seconds - self._unconfirmed_seconds())
                )
            else:
                self._decide()

    def _unconfirmed_seconds(self) -> float:
        """Return the time since a majority last answered this controller. A successor may count silence since then."""
        others = (voter.heard_ms_ago for voter in self._log.status.voters if voter.id != self._peers.node_id)
        ages = sorted(inf if age_ms < 0 else age_ms / 1000 for age_ms in others)
        return ages[self._peers.voters.majority - 2]  # the controller is one of the majority

    def _connected(self, peer: BrokerId) -> None:
        broker = self._log.state.brokers.get(peer)
        if broker is not None and broker.incarnation == self._peers.incarnation_of(peer):
            self._ended.pop(peer, None)  # a firewall or a proxy had refused the connection
        if peer == self._log.leader:
            self._beat()

    def _gone(self, peer: BrokerId) -> None:
        broker = self._log.state.brokers.get(peer)
        if broker is not None:
            self._ended[peer] = broker.epoch
            self._decide()

    # -- the controller

    def _changed(self, change: Change) -> None:
        if self._upkeep is not None:
            self._upkeep.state_changed()

    def _decide(self) -> None:
        """Propose the controller's next command. One at a time: each is decided on the result of the one before."""
        if self._controller is not None and not self._proposing:
            self._carry_out(self._controller.decide(self._ended))

    def _carry_out(self, decision: Decision | None) -> None:
        if decision is None:
            return
        if decision.command is None:
            self._decided(decision, None, None)
        else:
            self._proposing = True
            self._log.propose_as_leader(decision.command, partial(self._decided, decision))

    def _decided(self, decision: Decision, result: Any, error: BaseException | None) -> None:
        self._proposing = False
        if error is None:  # else the next tick decides anew
            (logger.warning if decision.warning else logger.info)(decision.event, **decision.facts)
            self._decide()

"""`Heartbeats`: sends this broker's heartbeats, keeps its lease, and runs the `Controller` on the Raft leader."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import ceil, inf
from typing import Any
from uuid import UUID

import msgspec

from kbroker.cluster.controller import Controller, Decision
from kbroker.cluster.lease import Lease
from kbroker.cluster.peers import Channel, Peers
from kbroker.cluster.raft.log import RaftLog
from kbroker.cluster.state import Change
from kbroker.cluster.upkeep import Upkeep
from kbroker.cluster.witnesses import Witnesses
from kbroker.config import Settings
from kbroker.cooperative import Work
from kbroker.errors import ProtocolError
from kbroker.model import NO_BROKER, BrokerId
from kbroker.observe import logs
from kbroker.seams import Clock, Timer

logger = logs.get_logger("cluster")

TICK_SECONDS_MAX = 0.5  # by so much a silent broker is fenced later than its session ends
BEATS_PER_SESSION_MIN = 4
# The controller believes what another broker sees only if that broker has answered it within this time.
WITNESS_MS_MAX = 1000


class Heartbeat(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A broker's sign of life to the controller."""

    epoch: int
    ready: bool  # it has recovered its logs, and wants to be unfenced
    sent_at: float  # by the sender's clock
    writable: bool = True  # False: its disk is full
    current: bool = True  # False: it cannot apply the cluster's log
    unreached: list[int] = []  # brokers that it cannot fetch from


class Grant(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The controller's answer: it will not fence the broker for silence before this time."""

    until: float  # by the receiver's clock
    log_index: int = 0  # the grant counts once the receiver has applied this entry


_decoder: msgspec.msgpack.Decoder[Heartbeat | Grant] = msgspec.msgpack.Decoder(Heartbeat | Grant)


class Heartbeats:
    """Both ends of the CONTROL channel."""

    def __init__(
        self,
        log: RaftLog,
        peers: Peers,
        *,
        settings: Settings,
        clock: Clock,
        on_lease: Callable[[], None],
        writable: Callable[[], bool],
        unreached: Callable[[], list[int]],
    ) -> None:
        self._log = log
        self._peers = peers
        self._settings = settings
        self._clock = clock
        self._writable = writable
        self._unreached = unreached
        self._told_unreached: list[int] = []
        self._on_lease = on_lease
        self._session_seconds = settings.broker_session_timeout_ms / 1000
        self._beat_seconds = min(
            settings.broker_heartbeat_interval_ms / 1000, self._session_seconds / BEATS_PER_SESSION_MIN
        )
        self._tick_seconds = min(self._beat_seconds, TICK_SECONDS_MAX)
        self._epoch: int | None = None  # of this broker's registration
        self._ready = False
        self._beat_at = -inf
        self._lease = Lease(behind_ticks=ceil(self._session_seconds / 2 / self._tick_seconds))
        # Before `_connected` is registered: on a new link, the view goes ahead of the first heartbeat.
        self.witnesses = Witnesses(peers, self._decide)
        # Kept on every broker: the one that ended may have been the controller, and its successor must know.
        self._ended: dict[int, int] = {}
        self._controller: Controller | None = None
        self._upkeep: Upkeep | None = None
        self._proposing = False
        self._timer: Timer = clock.call_at(clock.monotonic() + self._tick_seconds, self._tick)
        log.on_change(self._changed)
        log.on_applied(self._applied)
        peers.on_message(Channel.CONTROL, self._received)
        peers.on_connected(self._connected)
        peers.on_gone(self._gone)

    @property
    def leased(self) -> bool:
        """Whether the controller has heard of this broker within the last session, and the broker follows its log."""
        return self._clock.monotonic() < self._lease.until and not self._log.is_stuck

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

    def due_elections(self) -> Work[list[tuple[UUID, int]]]:
        """Return the partitions that the controller would give back to their preferred leaders."""
        return [] if self._upkeep is None else (yield from self._upkeep.due_elections())

    def stop(self) -> None:
        """Send and decide no more."""
        self._timer.cancel()
        self._controller = self._upkeep = self._epoch = None

    def _tick(self) -> None:
        now = self._clock.monotonic()
        self._timer = self._clock.call_at(now + self._tick_seconds, self._tick)
        if self._controller is not None:
            self._controller.tick(now)
        self._lease.tick()
        self.witnesses.set_has_controller(self.leased and self._log.leader != NO_BROKER)
        if (
            now >= self._beat_at
            or not self.leased
            or not self._writable()
            or self._unreached() != self._told_unreached
        ):
            self._beat()
        self._decide()
        if self._upkeep is not None and self._ready and not self._proposing:
            self._carry_out(self._upkeep.decide(now))

    # -- every broker

    def _beat(self) -> None:
        if self._epoch is not None and self._log.leader != NO_BROKER:
            now = self._clock.monotonic()
            self._beat_at = now + self._beat_seconds
            stuck = self._log.is_stuck
            self._told_unreached = self._unreached()
            heartbeat = Heartbeat(
                self._epoch,
                self._ready,
                now,
                writable=self._writable() and not stuck,
                current=not (stuck or self._lease.is_behind),
                unreached=self._told_unreached,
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
            self._lease.granted(message.until, message.log_index)
            self._applied()
        elif self._controller is not None and self._upkeep is not None:
            self._ended.pop(sender, None)
            self._upkeep.heard(
                sender, self._clock.monotonic(), writable=message.writable, unreached=message.unreached
            )
            if self._controller.heard(sender, message.epoch, ready=message.ready, current=message.current):
                # A successor may count silence since a majority last confirmed this controller.
                seconds = self._session_seconds - (self._clock.monotonic() - self._log.confirmed_at)
                self._send(sender, Grant(message.sent_at + seconds, self._log.applied_index))
            else:
                self._decide()

    def _applied(self) -> None:
        if self._lease.applied(self._log.applied_index):
            self._on_lease()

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
            self._upkeep.state_changed(change)

    def _decide(self) -> None:
        """Propose the controller's next command. One at a time: each is decided on the result of the one before."""
        if self._controller is not None and not self._proposing:
            self._carry_out(self._controller.decide(self._surely_ended()))

    def _surely_ended(self) -> dict[int, int]:
        """Return `_ended` without brokers that may run behind a firewall. These keep their session, and their lease."""
        peers, unfenced = self._peers, self._log.state.unfenced
        suspects = [
            unfenced[id]
            for id, epoch in self._ended.items()
            if id in unfenced and unfenced[id].epoch == epoch
        ]
        if suspects and peers.voters.is_majority([peers.node_id, *peers.connected]):
            status = self._log.status
            awake = [
                each.id
                for each in status.voters + status.observers
                if 0 <= each.heard_ms_ago <= WITNESS_MS_MAX
            ]
            suspects = [each for each in suspects if self.witnesses.see_running(each, awake)]
        spared = {each.id for each in suspects}
        return {id: epoch for id, epoch in self._ended.items() if id not in spared}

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

"""`Witnesses`: what the connected brokers see of the cluster. Tells a broken link from a broker that has ended.

Each broker sends its view when a link begins and when the view changes. Versions without this channel drop it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from uuid import UUID

import msgspec

from kbroker.cluster.entities import Broker
from kbroker.cluster.peers import Channel, Peers
from kbroker.cluster.raft.format import UNDECODABLE
from kbroker.cluster.sessions import Sessions
from kbroker.errors import ProtocolError
from kbroker.model import BrokerId


class View(msgspec.Struct, frozen=True, array_like=True):
    """One broker's view of the cluster."""

    has_controller: bool  # it knows the controller, and has a lease
    linked: list[UUID]  # the incarnations that it has links to
    session_ms: int = 0


class Witnesses:
    """Both ends of the VIEWS channel. `on_view` is called after each view of another broker."""

    def __init__(self, peers: Peers, sessions: Sessions, on_view: Callable[[], None]) -> None:
        self._peers = peers
        self._sessions = sessions
        self._on_view = on_view
        self._has_controller = False
        self._views: dict[int, View] = {}
        peers.on_message(Channel.VIEWS, self._received)
        peers.on_connected(self._link_changed)
        peers.on_disconnected(self._link_changed)

    def see_controller(self) -> bool:
        """Tell whether a broker that this one hears has a controller."""
        return any(view.has_controller and self.has_view_of(id) for id, view in self._views.items())

    def has_view_of(self, broker: int) -> bool:
        """Tell whether a broker has told what it sees, and is still heard. A link outlasts a power cut by seconds."""
        return broker in self._views and not self._peers.is_silent(broker)

    def see_running(self, broker: Broker, among: Iterable[int]) -> bool:
        """Tell whether one of these witnesses has a link to the process of a registration."""
        return any(each in self._views and broker.incarnation in self._views[each].linked for each in among)

    def set_has_controller(self, has_controller: bool) -> None:
        """Tell the others whether this broker has a controller."""
        if has_controller != self._has_controller:
            self._has_controller = has_controller
            self._send()

    def _link_changed(self, peer: BrokerId) -> None:
        self._views.pop(peer, None)
        self._send()

    def _send(self) -> None:
        peers = self._peers
        linked = list(filter(None, map(peers.incarnation_of, peers.connected)))
        payload = msgspec.msgpack.encode(View(self._has_controller, linked, self._sessions.own_ms))
        for peer in peers.connected:
            peers.send(peer, Channel.VIEWS, payload)

    def _received(self, sender: BrokerId, payload: bytes) -> None:
        try:
            self._views[sender] = msgspec.msgpack.decode(payload, type=View)
        except UNDECODABLE as error:
            raise ProtocolError(f"not a valid cluster view: {error}") from None
        self._sessions.told(sender, self._views[sender].session_ms)
        self._on_view()

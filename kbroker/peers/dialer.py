"""`Dialer`: keeps trying to connect to the brokers that this broker needs. Each attempt resolves the host name again."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial

from msgspec.structs import replace

from kbroker.cluster.peers import CALL_SECONDS, FOUNDER_CALL_SECONDS
from kbroker.cluster.voters import Voters
from kbroker.model import BrokerId, host_port
from kbroker.peers.addresses import Address, AddressBook
from kbroker.peers.admission import Kind
from kbroker.peers.handshakes import Further, Handshakes, OnHandshake
from kbroker.peers.messages import Refusal
from kbroker.seams import Clock, Net, Threads, Timer

# The bounds of the exponential backoff between attempts. A restarted broker connects to all voters itself, so it does
# not have to wait for their backoff.
PAUSE_SECONDS_MIN = 0.05
PAUSE_SECONDS_MAX = CALL_SECONDS
# The number of attempts to reconnect to a broker that this broker need not stay connected to (see `Dialer.want`). The
# attempts only detect whether that broker's process has exited.
MEMBER_ATTEMPTS = 4
# The number of DNS threads. There are several, so that one slow lookup does not delay the others.
RESOLVERS_MAX = 4
# How long a broker's configured or advertised address is tried before its last observed IP address is tried too.
HEAD_START_SECONDS = 0.1

# A callback for a failed attempt. It receives the wanted broker (None for a seed), the refusal, and the broker that
# responded, if any.
OnFailure = Callable[[BrokerId | None, Refusal, int | None], None]


class Dialer:
    """Opens this broker's outgoing connections to other brokers, and retries until each needed broker is connected."""

    def __init__(
        self,
        node_id: BrokerId,
        voters: Voters,
        seeds: Sequence[Address],
        *,
        connected: Collection[int],  # a live view of the connected brokers
        book: AddressBook,
        handshakes: Handshakes,
        on_failure: OnFailure,
        could_found: Callable[[int], bool],  # whether a peer might form a new cluster if its disk is wiped
        net: Net,
        clock: Clock,
        threads: Threads,
    ) -> None:
        self._node_id = node_id
        self._voters = voters
        self._seeds = seeds
        self._connected = connected
        self._book = book
        self._handshakes = handshakes
        self._on_failure = on_failure
        self._could_found = could_found
        self._net = net
        self._clock = clock
        self._resolvers = threads.pool("names", RESOLVERS_MAX)
        # The retry timers, by broker or seed.
        self._timers: dict[BrokerId | Address, Timer] = {}
        # The brokers and seed addresses to which an attempt is in progress.
        self._under_way: set[BrokerId | Address] = set()
        # The broker that was found at each seed address.
        self._met: dict[Address, int] = {}
        # The IP address at which each broker was last reached by name, as a fallback when DNS is down.
        self._reached_at: dict[BrokerId, Address] = {}
        self._wanted: set[int] = set()
        self._searching = False
        # The seeds and brokers whose first connection attempt has not finished.
        self._unasked: set[BrokerId | Address] = set()
        self._closed = False

    @property
    def has_asked_all(self) -> bool:
        """Whether the first connection attempt has finished for each seed, and each broker passed to `start` or `ask`."""
        return not self._unasked

    def start(self, known: Iterable[int]) -> None:
        """Start connecting to the seeds. `has_asked_all` also waits for a first attempt to each broker in `known`."""
        self._unasked.update(self._seeds, (BrokerId(each) for each in known if each != self._node_id))
        for seed in self._seeds:
            self._ask_seed(seed, 0)
        if self._book.is_configured(self._node_id):
            self.reach(self._node_id, self._checked_own_address)

    def ask(self, peers: Iterable[BrokerId]) -> None:
        """Start connecting to these peers. `has_asked_all` waits for a first attempt to each of them."""
        for peer in peers:
            self._unasked.add(peer)
            self.look_for(peer)

    def want(self, brokers: Iterable[int], *, searching: bool) -> None:
        """Stay connected to `brokers`.

        While `searching`, also connect to any broker found at a configured voter address.
        """
        before, self._wanted = self._wanted, set(brokers) - {self._node_id}
        for peer in sorted(self._wanted - before):
            self.look_for(BrokerId(peer))
        begins, self._searching = searching and not self._searching, searching
        if begins:
            for founder, address in self._book.configured().items():
                if founder != self._node_id:
                    self._ask_seed(address, 0)

    def close(self) -> None:
        """Make no further attempt."""
        self._closed = True
        for timer in self._timers.values():
            timer.cancel()

    def look_for(self, peer: BrokerId, *, after_seconds: float = 0.0) -> None:
        """Start connecting to a peer after `after_seconds`, with retries."""
        self._met = {address: met for address, met in self._met.items() if met != peer}
        self._later(peer, after_seconds, partial(self._attempt, peer, 0))

    def moved(self, peer: BrokerId, address: Address) -> None:
        """Try a broker's new address without waiting for an attempt that is stuck on its old address."""

        def try_it() -> None:
            if peer in self._under_way and peer not in self._connected and not self._closed:
                self._handshakes.open(*address, peer, lambda refusal, by: None)

        self._clock.call_at(self._clock.monotonic() + HEAD_START_SECONDS, try_it)

    def reach(
        self, peer: BrokerId, done: OnHandshake, further: Further | None = None, *, thorough: bool = True
    ) -> None:
        """Try each of a broker's addresses once, until a handshake succeeds, and then call `done` once.

        `further` requests a connection for replication or remote calls, instead of a control link. Attempts may overlap, so
        `further.take` can be called twice. With `thorough=False`, the advertised addresses are skipped if the broker has a
        configured address.
        """
        tried: set[Address] = set()
        race = _Race(done)

        def try_seen() -> None:
            address = self._book.seen_at(peer) or self._reached_at.get(peer)
            if address is not None and address not in tried and not self._closed:
                tried.add(address)
                race.enter()
                self._handshakes.open(*address, peer, seen_ended, further)

        def seen_ended(refusal: Refusal | None, by: int | None) -> None:
            if by not in (None, peer):  # forget the address, because another broker has it now
                self._reached_at.pop(peer, None)
                self._book.see(peer, None)
            race.end(refusal, by, explains=by == peer)

        def named_ended(refusal: Refusal | None, by: int | None) -> None:
            timer.cancel()
            # If the configured or advertised address works, forget the observed IP address. A firewall may block that IP
            # address, and trying it would then delay detecting the peer's exit.
            if refusal is None:
                self._book.see(peer, None)
            elif by != peer or refusal.kind == Kind.HISTORY:
                try_seen()
            race.end(refusal, by, explains=True)

        timer = self._clock.call_at(self._clock.monotonic() + HEAD_START_SECONDS, try_seen)
        addresses = self._book.of(peer)
        if not thorough and self._book.is_configured(peer):
            del addresses[1:]
        self._reach_by_name(peer, addresses, named_ended, further, tried)

    def _reach_by_name(
        self,
        peer: BrokerId,
        addresses: list[Address],
        done: OnHandshake,
        further: Further | None,
        opened: set[Address],
    ) -> None:
        failures: list[tuple[Refusal, int | None]] = []

        def try_next(name: Address | None, ips: list[str]) -> None:
            if name is not None and ips:
                opened.add((ips[0], name[1]))
                self._handshakes.open(ips[0], name[1], peer, partial(tried, name, ips), further)
            elif addresses:
                name = addresses.pop(0)
                self._resolve(name[0], partial(try_next, name), partial(tried, name, []))
            elif not self._closed:
                done(*min(failures, key=_rank, default=(Refusal(Kind.UNKNOWN, "no address is known"), None)))

        def tried(name: Address, ips: list[str], refusal: Refusal | None, by: int | None) -> None:
            if refusal is None:
                self._reached_at[peer] = ips[0], name[1]
            # A refusal by the wanted broker is final, unless it is about the metadata log's history. In that case, an
            # obsolete broker with the same id may have come back at this address, so try the other addresses.
            if refusal is None or (by == peer and refusal.kind != Kind.HISTORY):
                return done(refusal and _at(name, refusal), by)
            failures.append((_at(name, refusal), by))
            return try_next(name, ips[1:])

        self._clock.call_at(self._clock.monotonic(), partial(try_next, None, []))

    def _attempt(self, peer: BrokerId, failures: int) -> None:
        if peer not in self._connected and peer not in self._under_way:
            self._under_way.add(peer)
            # The first attempt skips the advertised addresses, because one that a firewall blocks would delay detecting
            # the peer's exit.
            self.reach(peer, partial(self._attempted, peer, failures), thorough=failures > 0)
        elif peer in self._connected:
            self._unasked.discard(peer)

    def _attempted(self, peer: BrokerId, failures: int, refusal: Refusal | None, by: int | None) -> None:
        self._under_way.discard(peer)
        self._unasked.discard(peer)
        if peer in self._connected:
            return
        if peer in self._wanted or failures + 1 < MEMBER_ATTEMPTS:
            pause = _pause(failures)
            if (
                refusal is not None
                and refusal.kind in (Kind.CLOSED, Kind.NETWORK)
                and self._could_found(peer)
            ):
                pause = min(pause, FOUNDER_CALL_SECONDS)
            self._later(peer, pause, partial(self._attempt, peer, failures + 1))
        if refusal is not None:
            self._on_failure(peer, refusal, by)

    def _checked_own_address(self, refusal: Refusal | None, by: int | None) -> None:
        """Report a failure if another broker responded at this broker's own address in the voter list."""
        if refusal is not None and refusal.kind in (Kind.ID_TAKEN, Kind.ADDRESS):
            self._on_failure(self._node_id, refusal, by)

    def _ask_seed(self, seed: Address, rounds: int) -> None:
        """Periodically connect to every address that a seed resolves to, while a voter or the controller is missing."""

        def resolved(ips: list[str]) -> None:
            self._later(seed, _pause(rounds), partial(self._ask_seed, seed, rounds + 1))
            is_first = not rounds and seed in self._unasked
            if is_first:
                self._unasked.remove(seed)
            for address in ((ip, seed[1]) for ip in ips):
                if address not in self._under_way and address not in self._met:
                    self._under_way.add(address)
                    if is_first:
                        self._unasked.add(address)
                    self._handshakes.open(*address, None, partial(self._met_at_seed, address))

        def unresolved(refusal: Refusal | None, _: int | None) -> None:
            resolved([])
            self._met_at_seed(seed, refusal, None)

        if not self._searching and seed not in self._seeds:
            return None
        if not self._searching and all(
            each in self._connected for each in self._wanted if each in self._voters
        ):
            return resolved([])
        return self._resolve(seed[0], resolved, unresolved)

    def _met_at_seed(self, address: Address, refusal: Refusal | None, by: int | None) -> None:
        self._under_way.discard(address)
        self._unasked.discard(address)
        if refusal is not None and refusal.kind not in (Kind.ITSELF, Kind.BUSY):
            self._on_failure(None, _at(address, refusal), by)
        # Remember only addresses of connected peers. An address that led to this broker itself may be a load balancer,
        # which can lead to another broker next time.
        elif by is not None and by in self._connected:
            self._met[address] = by

    def _resolve(self, host: str, found: Callable[[list[str]], None], failed: OnHandshake) -> None:
        def resolved(ips: list[str] | None, error: BaseException | None) -> None:
            if self._closed:
                return None
            if ips:
                return found(ips)
            why = f"does not resolve ({getattr(error, 'strerror', None) or error})"
            return failed(Refusal(Kind.NETWORK, why), None)

        if not self._closed:
            self._resolvers.run(partial(self._net.resolve, host), resolved)

    def _later(self, key: BrokerId | Address, seconds: float, call: Callable[[], None]) -> None:
        if key in self._timers:
            self._timers[key].cancel()
        if not self._closed:
            self._timers[key] = self._clock.call_at(self._clock.monotonic() + seconds, call)


class _Race:
    """Concurrent connection attempts, initially one. `done` is called on the first success, or once all have failed."""

    def __init__(self, done: OnHandshake) -> None:
        self._done: OnHandshake | None = done
        self._running = 1
        self._failure: tuple[Refusal, int | None] | None = None

    def enter(self) -> None:
        """Register an additional attempt."""
        self._running += 1

    def end(self, refusal: Refusal | None, by: int | None, *, explains: bool) -> None:
        """Record the outcome of an attempt. `by` is the broker that responded, if any.

        If all attempts fail, `done` receives the most informative of the failures that were recorded with `explains=True`.
        """
        self._running -= 1
        if refusal is not None and explains:
            self._failure = min((refusal, by), self._failure or (refusal, by), key=_rank)
        if self._done is not None and (refusal is None or not self._running):
            done, self._done = self._done, None
            done(*(self._failure if refusal is not None and self._failure else (refusal, by)))


def _pause(failures: int) -> float:
    return min(PAUSE_SECONDS_MIN * (1 << min(failures, 10)), PAUSE_SECONDS_MAX)


_LESS_TELLING: dict[str, int] = {Kind.NETWORK: 1, Kind.CLOSED: 2, Kind.UNUSABLE: 3}


def _rank(failure: tuple[Refusal, int | None]) -> int:
    """Return a sort key that puts the most informative failure first.

    A broker is thus reported as CLOSED only if all its usable addresses refuse connections.
    """
    return _LESS_TELLING.get(failure[0].kind, 0)


def _at(address: Address, refusal: Refusal) -> Refusal:
    colon = "" if refusal.kind in _LESS_TELLING else ":"
    return replace(refusal, why=f"{host_port(*address)}{colon} {refusal.why}")

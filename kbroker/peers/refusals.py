"""`Refusals`: remembers why peers are missing, logs each mistake once, and finds out when this broker is the wrong one."""

from __future__ import annotations

from kbroker.cluster.voters import Voters
from kbroker.observe import logs
from kbroker.peers.admission import Kind
from kbroker.peers.messages import Refusal
from kbroker.seams import Clock

logger = logs.get_logger("cluster")

# A refused broker comes again every second. In this period its refusal is logged once, and so many refusals at most.
LOG_PERIOD_SECONDS = 300.0
LOGGED_MAX = 32
# A broker whose machine has crashed is refused until its old links have timed out. Longer: its id runs twice.
ID_LINKED_SECONDS = 15.0

# These pass without an operator.
_PASSING = (Kind.BUSY, Kind.CLOSED, Kind.ITSELF, Kind.NETWORK, Kind.UNKNOWN, Kind.UNUSABLE)
_LASTING = (Kind.CLUSTER, Kind.VOTERS, Kind.VERSION, Kind.ID_LINKED)


class Refusals:
    """The refusals that one broker has given and got."""

    def __init__(self, voters: Voters, clock: Clock) -> None:
        self._clock = clock
        self._voters = voters
        self._last: dict[int | None, Refusal] = {}  # by wanted broker; None: the seeds
        self._refused_since: dict[int, float] = {}  # by the broker that refuses this one
        self._logged: set[tuple[str, object]] = set()
        self._period_ends = 0.0

    def log(self, refusal: Refusal, peer: int | None, ip: str | None = None) -> None:
        """Log a refusal that needs an operator, unless one like it was logged lately."""
        if refusal.kind in _PASSING:
            return
        if (now := self._clock.monotonic()) >= self._period_ends:
            self._period_ends = now + LOG_PERIOD_SECONDS
            self._logged.clear()
        key = (refusal.kind, ip if peer is None else peer)
        if key not in self._logged and len(self._logged) < LOGGED_MAX:
            self._logged.add(key)
            source = {} if ip is None else {"peer": ip}
            logger.warning("link between brokers refused", **source, why=refusal.why, cure=refusal.cure)

    def note(self, wanted: int | None, refusal: Refusal) -> None:
        """Remember why a broker, or with None the seeds, could not be reached."""
        if refusal.kind != Kind.UNKNOWN:
            self._last[wanted] = refusal

    def linked(self, peer: int) -> None:
        """Forget what was wrong before a link began."""
        self._last.pop(peer, None)
        self._last.pop(None, None)
        self._refused_since.clear()

    def is_closed(self, peer: int) -> bool:
        """Tell whether the last attempt found that nothing listens at a peer's address."""
        last = self._last.get(peer)
        return last is not None and last.kind == Kind.CLOSED

    def why_missing(self, peer: int) -> str:
        """Return why the last attempt to reach a broker has failed; with NO_BROKER, to reach any."""
        if peer not in self._last and None in self._last:
            return f"not found through the seed: {sentence_of(self._last[None])}"
        return sentence_of(self._last[peer]) if peer in self._last else "has not been seen yet"

    def is_rejected(self, refusal: Refusal, by: int | None) -> bool:
        """Count a refusal of this broker, which has no link. Return whether waiting is of no use."""
        if by is None or refusal.kind not in _LASTING:
            return False
        now = self._clock.monotonic()
        since = self._refused_since.setdefault(by, now)
        if refusal.kind == Kind.ID_LINKED:
            return now - since >= ID_LINKED_SECONDS
        # One refusal may come from a stray broker. Two are the cluster's.
        return len(self._refused_since) >= min(2, len(self._voters))


def sentence_of(refusal: Refusal) -> str:
    """Return cause and cure in one line."""
    return " ".join((f"{refusal.why}: {refusal.cure}" if refusal.cure else refusal.why).split())

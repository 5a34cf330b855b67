"""`Histories`: this broker's history, and what its peers have shown of theirs. Decides whom that keeps out; knows no links.

The rules are in tests/sim/spec/lineage.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from kbroker.cluster.lineage import History, Relation, Sighting, relation
from kbroker.peers.admission import Kind
from kbroker.peers.messages import Refusal
from kbroker.seams import Clock

# A broker of another history is reported for so long after the last meeting. Brokers that miss it call every second.
SIGHTING_SECONDS = 30.0
SIGHTINGS_MAX = 64

_REPLACED_CURE = (
    "if a broker with the same id has since been started on a new disk, do not use the old disk again. "
    "Otherwise, remove the folder `cluster` from the broker's data directory so that it joins the "
    "recovered cluster"
)
_RIVAL_CURE = (
    "diverged metadata logs cannot be merged. Choose the log to keep, stop the brokers that have the other "
    "log, and restart them with empty data directories. See docs/recovery.md#two-histories-run"
)


class Histories:
    """`linked()` returns the histories of the connected peers. `on_replaced()` is called once."""

    def __init__(
        self,
        node_id: int,
        clock: Clock,
        *,
        linked: Callable[[], Iterable[History]],
        on_replaced: Callable[[], None],
    ) -> None:
        self.own: History | None = None  # None: this broker has no Raft journal, and fits every history
        self._node_id = node_id
        self._clock = clock
        self._linked = linked
        self._on_replaced = on_replaced
        self._successor: History | None = None  # the recovery that has replaced `own`
        self._met: dict[int, tuple[float, Sighting]] = {}  # by broker, the latest last

    @property
    def sightings(self) -> list[Sighting]:
        """The brokers of other histories that this one has met lately, by id."""
        since = self._clock.monotonic() - SIGHTING_SECONDS
        return sorted(sighting for when, sighting in self._met.values() if when > since)

    def set_own(self, history: History) -> None:
        """Take this broker's history.

        A log's lineage only grows, so the longest is right: a broker that joins has not read its snapshot yet.
        """
        known = filter(None, (history, self.own, *self._linked()))
        same = (each for each in known if relation(history, each) is Relation.SAME)
        self.own = max(same, key=lambda each: len(each.lineage))

    def meet(self, peer: int, other: History | None) -> Refusal | None:
        """Note the history that a peer names. Return why that keeps the two brokers apart, or None."""
        if self._successor is None and self.own is not None and other is not None:
            self._note(peer, other, relation(self.own, other))
        if self._successor is not None:  # rule L5
            return _replaced(self._node_id, self._successor)
        if other is None:
            return None
        if self.own is None:  # rule L6
            later = next((each for each in self._linked() if each.replaces(other)), None)
            return None if later is None else _replaced(peer, later)
        match relation(self.own, other):
            case Relation.EARLIER:
                return _replaced(peer, self.own)
            case Relation.RIVAL:  # rule L7
                why = (
                    f"brokers {peer} and {self._node_id} have metadata logs that diverged in a recovery or "
                    "restore, and neither log supersedes the other"
                )
                return Refusal(Kind.HISTORY, why, _RIVAL_CURE, history=self.own)
        return None

    def _note(self, peer: int, other: History, found: Relation) -> None:
        self._met.pop(peer, None)
        if found is Relation.LATER:
            self._successor = other
            self._on_replaced()
        elif found in (Relation.EARLIER, Relation.RIVAL):
            sighting = Sighting(peer, other.cluster_id, is_replaced=found is Relation.EARLIER)
            self._met[peer] = self._clock.monotonic(), sighting
            if len(self._met) > SIGHTINGS_MAX:
                del self._met[next(iter(self._met))]


def _replaced(broker: int, by: History) -> Refusal:
    why = f"broker {broker} has an old metadata log that `kbroker recover` has replaced"
    return Refusal(Kind.HISTORY, why, _REPLACED_CURE, history=by)

"""The frame of a comparison in every format: its limits, and its memory of the pairs of types that it has met."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from itertools import islice

from kbroker.schemas.errors import SchemaTooLarge
from kbroker.schemas.limits import COMPARISON_DEPTH_MAX, COMPARISON_STEPS_MAX, REASONS_MAX
from kbroker.schemas.model import Incompatibility

Reasons = list[Incompatibility]

PATH_CHARACTERS_MAX = 300


class Steps:
    """A count of work, which refuses to go beyond its limit."""

    def __init__(self, work: str) -> None:
        self._work = work
        self.taken = 0

    def take(self, count: int = 1) -> None:
        self.taken += count
        if self.taken > COMPARISON_STEPS_MAX:
            raise SchemaTooLarge(f"{self._work} needs more than {COMPARISON_STEPS_MAX:,} steps")


class Comparison:
    """One comparison of two schemas. Each pair of types is judged once, also where types contain themselves."""

    def __init__(self) -> None:
        self.steps = Steps("the comparison of the two schemas")
        self._depth = 0
        self._refused: dict[Hashable, Reasons] = {}
        self._accepted: dict[
            Hashable, None
        ] = {}  # in the order of entry, with the pairs that are being judged

    def judge(self, pair: Hashable, find_reasons: Callable[[], Iterable[Incompatibility]]) -> Reasons:
        """Return the reasons against a pair. Inside itself, the pair counts as compatible."""
        self.steps.take()
        if pair in self._accepted:
            return []
        if pair in self._refused:
            self.steps.take(len(self._refused[pair]))
            return self._refused[pair]
        if self._depth == COMPARISON_DEPTH_MAX:
            raise SchemaTooLarge(
                f"the schemas' types are nested more than {COMPARISON_DEPTH_MAX} levels deep"
            )
        accepted_before = len(self._accepted)
        self._accepted[pair] = None
        self._depth += 1
        reasons = list(dict.fromkeys(islice(find_reasons(), REASONS_MAX)))
        self._depth -= 1
        if reasons:
            self._refused[pair] = reasons
            # The pairs that were accepted meanwhile may have relied on this one.
            while len(self._accepted) > accepted_before:
                self._accepted.popitem()
        return reasons


def below(path: str, step: str) -> str:
    """Return a path with one more step. A long path loses its start."""
    longer = path + step[:PATH_CHARACTERS_MAX]
    return longer if len(longer) <= PATH_CHARACTERS_MAX else f"...{longer[-PATH_CHARACTERS_MAX:]}"

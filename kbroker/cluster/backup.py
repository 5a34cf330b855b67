"""`BackupProgress`: what the cluster has committed of its backup. Pure; the rules are in tests/sim/spec/backup.py."""

from __future__ import annotations

from bisect import bisect_left
from typing import NamedTuple
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from kbroker.cluster import commands as c

# Tokens that are remembered for one point. Each controller that fails to finish the point adds one.
TOKENS_MAX = 1000
# Prefixes to which a cluster can return.
LEFT_PREFIXES_MAX = 8
# A prefix that was left may have one more point than was adopted. The numbers after a return leave a gap even then,
# by which a sweep knows that the next point does not build on the one before (rule B7b).
NUMBERS_SKIPPED = 2


class LeftPrefix(Struct, frozen=True, array_like=True):
    """A prefix as the cluster has left it (rule T27). The numbers are those of `BackupProgress`."""

    url: str
    history: int  # the id of the cluster's lineage: a recovery ends the right to return
    tokens: tuple[bytes, ...]  # its newest point is the cluster's if it has one of these
    whole: int
    whole_ms: int
    floor: int
    spared: int


class RecoveredPoint(NamedTuple):
    """The restore point that `kbroker recover` has read. The number 0 stands for none."""

    url: str = ""
    number: int = 0
    is_whole: bool = False


Advance = c.BeginPoint | c.AdoptPoint | c.SweepPoints | c.ChangePrefix


class BackupProgress(Struct, frozen=True, array_like=True):
    """The restore points that are this cluster's own. Points are numbered from 1; 0 stands for none."""

    url: str = ""
    newest: int = 0  # the last point that was adopted
    token: bytes = b""  # of that point
    begun: tuple[bytes, ...] = ()  # the next point is this cluster's if it has one of these tokens
    whole: int = 0  # the newest whole point
    whole_ms: int = -1  # its time
    floor: int = 0  # no sweep has deleted a point from this one on
    spared: int = 0  # the newest whole point up to `floor`: a restore to that time takes it
    swept_ms: int = -1  # the `RunningTime` of the last sweep; before the first, that of the first point
    lost_objects: int = 0  # of archives, at the last audit
    lost_offsets: tuple[c.Loss, ...] = ()  # of these objects, as `NoteLostObjects` has them
    # The most recent first. `url` is one from a return until its first point.
    left: tuple[LeftPrefix, ...] = ()
    # The prefixes from before a recovery with tiered topics, until the next point.
    closed: tuple[str, ...] = ()
    is_copied: bool = False  # somebody else has put objects under `url`, so the borrower checks their bytes

    @property
    def oldest_kept(self) -> set[int]:
        """The points up to `floor` that are kept (rule B8c)."""
        return {self.floor, self.spared, min(self.floor, self.whole)} - {0}

    def may_have(self, url: str, number: int) -> bool:
        """Tell whether a point was made at a URL, and no sweep is known to have deleted it."""
        return number > 0 and (url != self.url or number >= self.floor or number in self.oldest_kept)

    def loss_of(self, key: tuple[UUID, int]) -> c.Loss | None:
        """Return the offsets from the first to the last that a partition's archive has lost."""
        at = bisect_left(self.lost_offsets, key, key=lambda each: each[:2])
        return next((each for each in self.lost_offsets[at : at + 1] if each[:2] == key), None)

    def is_own(self, number: int, token: bytes) -> bool:
        """Tell whether a point is the newest one that was adopted, or the next one."""
        if number == self.newest:
            return token == self.token
        return number == self.newest + 1 and token in self.begun

    def left_at(self, url: str, history: int) -> LeftPrefix | None:
        """Return a prefix that the cluster has left in this history."""
        return next((each for each in self.left if (each.url, each.history) == (url, history)), None)

    def after(self, command: Advance) -> BackupProgress | None:
        """Return the progress after a command; None if the command is outdated."""
        if isinstance(command, c.ChangePrefix):
            return (
                self._changed(command) if command.newest == self.newest and command.url != self.url else None
            )
        if isinstance(command, c.SweepPoints):
            if command.url != self.url or command.floor > self.newest:
                return None
            floor, spared = max(self.floor, command.floor), max(self.spared, command.spared)
            return replace(self, floor=floor, spared=spared, swept_ms=command.time_ms)
        if command.number != self.newest + 1:
            return None
        return self._begun(command) if isinstance(command, c.BeginPoint) else self._adopted(command)

    def _begun(self, command: c.BeginPoint) -> BackupProgress:
        begun = tuple(dict.fromkeys((*self.begun, command.token)))[-TOKENS_MAX:]
        return replace(self._without_points() if command.is_first else self, url=command.url, begun=begun)

    def _without_points(self) -> BackupProgress:
        return replace(self, token=b"", begun=(), whole=0, whole_ms=-1, floor=0, spared=0, swept_ms=-1)

    def _changed(self, command: c.ChangePrefix) -> BackupProgress:
        target = self.left_at(command.url, command.history) if command.is_return else None
        others = (each for each in self.left if each.url not in (self.url, command.url))
        left = tuple(filter(None, (target, self._as_left(command.history), *others)))[:LEFT_PREFIXES_MAX]
        changed = replace(self, url=command.url, left=left, is_copied=command.is_copied)
        if target is None:
            return changed._without_points() if command.is_first else changed
        return replace(
            changed,
            newest=self.newest + NUMBERS_SKIPPED,
            token=b"",
            begun=(),
            whole=target.whole,
            whole_ms=target.whole_ms,
            floor=target.floor,
            spared=target.spared,
        )

    def _as_left(self, history: int) -> LeftPrefix | None:
        earlier = self.left_at(self.url, history)
        tokens = tuple(filter(None, (*(earlier.tokens if earlier else ()), self.token, *self.begun)))[
            :TOKENS_MAX
        ]
        if not tokens or not self.url or self.url in self.closed:
            return None
        return LeftPrefix(self.url, history, tokens, self.whole, self.whole_ms, self.floor, self.spared)

    def _adopted(self, command: c.AdoptPoint) -> BackupProgress | None:
        if command.token not in self.begun:
            return None
        adopted = replace(self, newest=command.number, token=command.token, begun=(), closed=())
        adopted = replace(adopted, left=tuple(each for each in self.left if each.url != self.url))
        if self.swept_ms < 0:
            adopted = replace(adopted, swept_ms=command.time_ms)
        return (
            replace(adopted, whole=command.number, whole_ms=command.time_ms) if command.is_whole else adopted
        )

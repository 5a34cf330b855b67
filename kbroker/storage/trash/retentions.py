"""`RecentRetentions`: the retention limits that each topic had before its current ones.

A deletion is early if one of these limits would have kept the records. Limits are remembered for the trash's keep time,
so a lasting change becomes the ordinary retention after that time. The current limits are saved too, which reveals a
default that was shortened while the broker was stopped.

A change to an empty log is not remembered, because many tools create a topic first and configure it afterwards.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING
from uuid import UUID

import msgspec

from kbroker.storage.expiry import Limits, limits_of

if TYPE_CHECKING:
    from kbroker.config import TopicConfig
    from kbroker.storage.trash.deleting_log import DeletingLog
    from kbroker.storage.trash.folder import TrashFolder

FILE = "retentions.json"
# The most earlier limits of one topic. The oldest ones stay, because they come from before a series of mistakes.
EARLIER_MAX = 8

_Earlier = dict[
    UUID, dict[Limits, int]
]  # by topic id: earlier limits, and the time at which they were replaced
_Saved = tuple[list[tuple[Limits, list[UUID]]], dict[UUID, list[tuple[Limits, int]]]]
_decoder = msgspec.json.Decoder(_Saved)


class RecentRetentions:
    """The current and the recent retention limits of the topics that have logs on this broker."""

    def __init__(self, folder: TrashFolder) -> None:
        self._folder = folder
        self.file = folder.saved_file(FILE, self._content)
        self._current: dict[UUID, Limits] = {}
        self._earlier: _Earlier = {}
        # The limits of the last run, until a log of the topic that has records is opened.
        self._last_run: dict[UUID, Limits] = {}

    def load(self) -> None:
        """Read the saved limits. May raise OSError or ValueError."""
        current, earlier = _decoder.decode(self._folder.disk.read(self.file.path))
        self._current = {topic_id: limits for limits, ids in current for topic_id in ids}
        self._last_run = dict(self._current)
        self._earlier = {topic_id: dict(each) for topic_id, each in earlier.items()}

    def _content(self) -> _Saved:
        by_limits: dict[Limits, list[UUID]] = {}
        for topic_id, limits in self._current.items():
            by_limits.setdefault(limits, []).append(topic_id)
        return list(by_limits.items()), {key: list(each.items()) for key, each in self._earlier.items()}

    def opened(self, log: DeletingLog) -> None:
        """Record the limits of a log that was just opened."""
        self._note(log, self._last_run.pop(log.topic_id, None) if log.size else None)

    def configured(self, log: DeletingLog, before: TopicConfig) -> None:
        """Record the limits of a log whose config was `before`."""
        self._note(log, limits_of(before) if log.size else None)

    def _note(self, log: DeletingLog, before: Limits | None) -> None:
        topic_id, limits = log.topic_id, limits_of(log.config)
        if not log.config.kbroker_trash_keep_ms:
            if self._current.pop(topic_id, None) is not None:
                self._earlier.pop(topic_id, None)
                self.file.changed()
            return
        if self._current.get(topic_id) != limits:
            self._current[topic_id] = limits
            self.file.changed()
        if before is not None and not limits.keeps_all_of(before):
            earlier = self._earlier[topic_id] = self._recent(log)
            if before in earlier or len(earlier) < EARLIER_MAX:
                earlier[before] = self._folder.now_ms()
                self.file.changed()

    def _recent(self, log: DeletingLog) -> dict[Limits, int]:
        since_ms = self._folder.expired_to_ms(log.config.kbroker_trash_keep_ms)
        return {limits: ms for limits, ms in self._earlier.get(log.topic_id, {}).items() if ms > since_ms}

    def longer(self, log: DeletingLog) -> list[Limits]:
        """Return the topic's recent limits that keep records which its current limits delete."""
        current = limits_of(log.config)
        return [each for each in self._recent(log) if not current.keeps_all_of(each)]

    def forget_deleted(self, exists: Callable[[UUID], bool]) -> None:
        """Forget the topics that no longer exist. That alone is not worth a write of the file."""
        for topic_id in [each for each in self._current if not exists(each)]:
            for known in (self._current, self._earlier, self._last_run):
                known.pop(topic_id, None)

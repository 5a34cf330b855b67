"""`Isolation`: hides the records that were written to shared topics before the current test began.

Nothing is deleted. At the start of a test, a `Bookmark` stores each topic's id and end offsets, and `records` then
reads from those offsets. A bookmark applies only to the topic with that id, so a topic that was deleted and created
again, for example after `reset` or `stop`, is read from its start. So is a partition that was added later.

If an earlier test left the broker stopped, the bookmarks are taken when the broker starts again.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

# A topic's id in hex, and the end offset of each of its partitions. The pair can be sent to the broker process as JSON.
Bookmark = tuple[str, list[int]]


class Isolation:
    """The bookmarks of one broker. `read_ends` returns a new bookmark for each of the given topics that exists."""

    def __init__(self, topics: Sequence[str], read_ends: Callable[[list[str]], dict[str, Bookmark]]) -> None:
        self._topics, self._read_ends = list(topics), read_ends
        self._bookmarks: dict[str, Bookmark] = {}
        self._is_pending = False

    def begin_test(self) -> None:
        """Hide all records that the topics have now."""
        self._is_pending = True
        self.catch_up()

    def catch_up(self) -> None:
        """Take the current test's bookmarks, unless that is done or the broker is not running."""
        if self._is_pending:
            try:
                self._bookmarks = self._read_ends(self._topics)
            except RuntimeError:  # the broker is not running, and `Broker.start` calls this method again
                return
            self._is_pending = False

    def end_test(self) -> None:
        """Show all records again."""
        self._bookmarks, self._is_pending = {}, False

    def bookmark_of(self, topic: str) -> Bookmark | None:
        """Return the position at which the current test began, or None if no records of the topic are hidden."""
        return self._bookmarks.get(topic)


def first_offset(bookmark: Bookmark | None, topic_id: str, partition: int) -> int:
    """Return the first offset of a partition that the bookmark does not hide."""
    if bookmark is None or bookmark[0] != topic_id or partition >= len(bookmark[1]):
        return 0
    return bookmark[1][partition]

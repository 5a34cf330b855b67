"""`Wish` holds the options of a restore from a backup, and builds the commands that its error messages suggest."""

from __future__ import annotations

from dataclasses import dataclass
from uuid import UUID

from kbroker.cli.restore.goal import Goal
from kbroker.model import uuid_text
from kbroker.text.times import time_text


@dataclass(frozen=True, slots=True)
class Wish(Goal):
    """The command-line options of `kbroker backup restore`."""

    url: str
    topic_id: UUID | None
    at_ms: int | None
    point: int | None
    # The groups whose offsets are restored if `offsets` is set. An empty tuple means all groups.
    groups: tuple[str, ...]
    replication_factor: int | None
    untiered: bool

    def command(self, topic_id: UUID, target: str) -> str:
        """Return the command line of this restore, changed to restore the topic `topic_id` under the name `target`."""
        valued = {
            "--topic": self.topic,
            "--id": uuid_text(topic_id),
            "--as": None if target == self.topic else target,
            "--at": None if self.at_ms is None else time_text(self.at_ms),
            "--point": self.point,
            "--replication-factor": self.replication_factor,
        }
        flags = {
            "--offsets": self.offsets and not self.groups,
            "--suspend-retention": self.suspend_retention,
            "--allow-partial": self.allow_partial,
            "--untiered": self.untiered,
        }
        words = [word for flag, value in valued.items() if value is not None for word in (flag, str(value))]
        words += [word for group in self.groups for word in ("--group", group)]
        return self.other("backup", "restore", self.url, *words, *filter(flags.get, flags))

    def other(self, *words: str) -> str:
        """Return the kbroker command line for `words`, with the options that connect to the same cluster."""
        return self.commands.line(words[0], options=words[1:])

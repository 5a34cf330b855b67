"""Keeps `kbroker produce` from reporting success for records that the topic's retention deletes early.

A broker accepts a record of any age, and deletes its segment within a day, or sooner on Kafka. A record that is only a
little older than retention.ms is still sent and counted, because a source topic with the same configs has such records,
and copying it must work. The command stops before a record that is older than any that such a topic would have.

The topic's configs are read once, and only when a record has a timestamp in the past. If the user may not read them, the
default retention is assumed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from kbroker.client.errors import BadLine
from kbroker.text.sizes import counted, duration_text

if TYPE_CHECKING:
    from kbroker.client.cluster import Cluster
    from kbroker.client.preview.expiry import Expiry

# Timestamps that were probably meant as seconds: as seconds they fall between 1973 and 5138, but as milliseconds
# before April 1973. They are never converted, because copied records must keep their timestamps.
LIKE_SECONDS = range(10**8, 10**11)


class OldRecords:
    """Compares the timestamps of a command's records with the retention of its topic."""

    def __init__(self, cluster: Cluster, topic: str, *, allows_expired: bool) -> None:
        self._cluster, self._topic, self._allows_expired = cluster, topic, allows_expired
        self._has_read_configs = False
        self._expiry: Expiry | None = None
        self._expired = 0  # the number of admitted records that were older than retention.ms

    async def admit(self, timestamps: Sequence[int], now_ms: int) -> int:
        """Return how many records may be sent, counted from the first. The timestamp -1 stands for no timestamp."""
        if not self._has_read_configs and any(0 <= each < now_ms for each in timestamps):
            from kbroker.client.preview.expiry import expiry_of

            self._expiry, self._has_read_configs = await expiry_of(self._cluster, self._topic), True
        if self._expiry is not None:
            expired_before = now_ms - self._expiry.retention_ms
            refused_before = 0 if self._allows_expired else now_ms - self._expiry.age_ms_max
            for index, timestamp in enumerate(timestamps):
                if 0 <= timestamp < expired_before:
                    if timestamp < refused_before:
                        return index
                    self._expired += 1
        return len(timestamps)

    def refusal(self, line: int, timestamp: int, now_ms: int) -> BadLine:
        """Return the error for the first record that `admit` has refused."""
        unit = " (timestamps are in milliseconds, not seconds)" if timestamp in LIKE_SECONDS else ""
        return BadLine(
            line,
            f"has a timestamp from {duration_text(now_ms - timestamp)} ago{unit}, but {self._retention}, so the "
            f"record could be deleted early. {self._advice}. To send them anyway, pass --allow-expired",
        )

    @property
    def warning(self) -> str:
        """A warning about the admitted records that were older than retention.ms, or "" if there were none."""
        if not self._expired:
            return ""
        return (
            f"warning: {self._retention}, and {counted(self._expired, 'older record')} in the input can be deleted "
            f"at any moment. {self._advice}"
        )

    @property
    def _retention(self) -> str:
        assert self._expiry is not None
        duration = duration_text(self._expiry.retention_ms)
        if self._expiry.is_assumed:
            return f"topic {self._topic} is assumed to have the default retention.ms of {duration}"
        return f"topic {self._topic} has a retention.ms of {duration}"

    @property
    def _advice(self) -> str:
        assert self._expiry is not None
        if self._expiry.is_assumed:
            return "To have such records checked against the actual retention, you need DESCRIBE_CONFIGS on the topic"
        raising = self._cluster.commands.line(
            "topic alter", self._topic, options=["--config", "retention.ms=-1"]
        )
        return f"To keep such records, raise the retention, for example to unlimited with `{raising}`"

"""Errors for a change to several topics or partitions, of which the brokers may accept only some."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import groupby

from kbroker.client.errors import SENTENCES, error_about
from kbroker.errors import KafkaError
from kbroker.model import PartitionKey


class PartlyApplied(KafkaError):
    """The brokers made one part of a change and rejected the rest. The message says which part was made."""


class Commits:
    """Collects the results of all attempts to set a group's offsets, since a retry does not undo an earlier attempt."""

    def __init__(self, group: str) -> None:
        self._group = group
        self._accepted: set[PartitionKey] = set()

    def check(self, codes: Mapping[PartitionKey, int]) -> None:
        """Record the error code of each partition in one response, and raise the first error."""
        self._accepted.update(tp for tp, code in codes.items() if not code)
        code = next(filter(None, codes.values()), 0)
        if not code:
            return
        error = error_about(f"offsets of group {self._group} were rejected", code)
        if not self._accepted:
            raise error
        if rejected := codes.keys() - self._accepted:
            raise PartlyApplied(
                error.code,
                f"only some offsets of group {self._group} were changed. The group was moved in "
                f"{listed_partitions(self._accepted)}, but not in {listed_partitions(rejected)}: "
                f"{SENTENCES.get(error.code, 'the broker rejected the offsets')}",
            )


def listed_partitions(tps: Iterable[PartitionKey]) -> str:
    """Format partitions by topic, such as "orders:0,1 and payroll:0"."""
    return " and ".join(
        f"{topic}:{','.join(str(index) for _, index in some)}"
        for topic, some in groupby(sorted(tps), key=lambda tp: tp[0])
    )

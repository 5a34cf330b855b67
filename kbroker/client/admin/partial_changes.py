"""Errors for a change to several topics or partitions, of which the brokers may accept only some."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import groupby

from kbroker.client.errors import SENTENCES, OutcomeUnknown, with_subject
from kbroker.client.sending import Result
from kbroker.errors import KafkaError
from kbroker.model import PartitionKey


class PartlyApplied(KafkaError):
    """The brokers made one part of a change and rejected the rest. The message says which part was made."""


def check_commits(group: str, results: Mapping[PartitionKey, Result]) -> None:
    """Raise the first error of a change to a group's offsets, or PartlyApplied if other partitions were accepted."""
    errors = {tp: each.error for tp, each in results.items() if each.error}
    for error in errors.values():
        if isinstance(error, OutcomeUnknown):
            raise with_subject(f"offsets of group {group}", error)
    if not errors:
        return
    first, accepted = next(iter(errors.values())), results.keys() - errors.keys()
    if not accepted:
        raise with_subject(f"offsets of group {group} were rejected", first)
    raise PartlyApplied(
        first.code,
        f"only some offsets of group {group} were changed. The group was moved in "
        f"{listed_partitions(accepted)}, but not in {listed_partitions(errors)}: "
        f"{SENTENCES.get(first.code, 'the broker rejected the offsets')}",
    )


def listed_partitions(tps: Iterable[PartitionKey]) -> str:
    """Format partitions by topic, such as "orders:0,1 and payroll:0"."""
    return " and ".join(
        f"{topic}:{','.join(str(index) for _, index in some)}"
        for topic, some in groupby(sorted(tps), key=lambda tp: tp[0])
    )

"""Describes the records that open transactions held back from `kbroker consume`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

from kbroker.client.cluster import Cluster
from kbroker.client.consuming.consumer import name_of
from kbroker.client.monitoring.health import some
from kbroker.client.monitoring.open_transactions import Hold, Status
from kbroker.model import PartitionKey


def held_text(cluster: Cluster, held: Mapping[PartitionKey, Hold]) -> str:
    """Return a message that names each transaction with the offsets at which it stopped the reading, and what to do."""
    held_back: dict[str, list[str]] = defaultdict(list)
    for tp, hold in sorted(held.items()):
        held_back[hold.name].append(f"{name_of(tp)} from offset {hold.offset}")
    causes = some([f"{name} holds back {some(where)}" for name, where in held_back.items()])
    if any(each.transaction and each.transaction.status is Status.HANGING for each in held.values()):
        finding = cluster.commands.line("transaction find-hanging")
        advice = f"No coordinator will end a hanging transaction. Run `{finding}`"
    else:
        advice = "Run the command again after the transaction ends"
    return (
        f"some records were not read, because {causes}. {advice}. To read open and aborted transactions too, pass "
        "--isolation read_uncommitted"
    )

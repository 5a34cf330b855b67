"""Finds out whether a change of broker configs deletes restore points, by lowering `kbroker.bucket.keep.ms`.

The controller's value decides when the bucket is swept, and any broker can become the controller, so a lower value on one
broker counts. Unsetting the config lowers it too, if the value that then applies is shorter. Brokers do not list their
restore points, so the loss is described but not counted. A failed lookup is reported as a possible loss, as in `retention`.
"""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.client.admin.backups import lacks_bucket
from kbroker.client.admin.config_sources import OF_ALL_BROKERS, OF_THE_BROKER
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.preview.broker_layers import Values, changed, layers_of, value_of
from kbroker.config.options import BadValue
from kbroker.config.units import amount_text
from kbroker.errors import KafkaError

_KEEP = "kbroker.bucket.keep.ms"


async def restore_point_losses(cluster: Cluster, changes: Mapping[str, Values]) -> list[str]:
    """Return a sentence if the changes shorten the life of restore points.

    `changes` has the new values by broker id, where "" stands for all brokers.
    """
    wanted = {name: values[_KEEP] for name, values in changes.items() if _KEEP in values}
    try:
        lowered = [pair for name, text in wanted.items() for pair in await _lowered(cluster, name, text)]
        if not lowered or await lacks_bucket(cluster):
            return []
    except BadValue:
        return []  # the broker will reject the invalid value, so nothing is deleted
    except (KafkaError, ClientError) as error:
        return [f"the change to {_KEEP} may delete restore points, and reading its value failed: {error}"]
    old, new = (amount_text(_KEEP, each) or str(each) for each in max(lowered))
    return [
        f"{_KEEP} changes from {old} to {new}; older restore points will be deleted from the bucket, except for "
        "the newest complete one. Deleted topics and records that only those points have can then no longer be restored"
    ]


async def _lowered(cluster: Cluster, name: str, text: str | None) -> list[tuple[int, int]]:
    """Return the old and the new value of each broker whose value falls if `name` sets `text`, or unsets the config."""
    await cluster.metadata([])
    source = OF_THE_BROKER if name else OF_ALL_BROKERS

    async def values_of(node: int) -> tuple[int, int]:
        if not (before := await layers_of(cluster, node, [_KEEP])):
            return 0, 0  # Apache Kafka has no such config
        return value_of(before, _KEEP), value_of(changed(before, source, {_KEEP: text}), _KEEP)

    found = await cluster.ask_each([int(name)] if name else list(cluster.brokers), values_of)
    if not found:
        raise ClientError("no broker returned its configs")
    return [(old, new) for old, new in found.values() if new < old]

"""The configs of tiering in the restore of a tiered topic.

The target is tiered before its first record, or it might not fit the disks. But it is created untiered, because its local
retention may contradict this cluster's defaults until it has its former ones. A topic that had stopped sealing gets
that config last.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from kbroker.cli.common import Failure
from kbroker.cli.restore.origin import Origin
from kbroker.cli.restore.wish import Wish
from kbroker.client.backups import lacks_bucket
from kbroker.client.cluster import Cluster
from kbroker.config.tiering import COPY_DISABLE, REMOTE_STORAGE_ENABLE, is_tiered
from kbroker.sizes import size_text


def at_creation(configs: Mapping[str, str]) -> dict[str, str]:
    """Return a topic's configs without those that come later."""
    later = (REMOTE_STORAGE_ENABLE, COPY_DISABLE) if is_tiered(configs) else ()
    return {name: value for name, value in configs.items() if name not in later}


def before_records(origin: Origin, wish: Wish) -> dict[str, str]:
    """Return the configs to set after the former defaults."""
    return {REMOTE_STORAGE_ENABLE: "true"} if is_tiered(origin.configs) and not wish.untiered else {}


def after_records(origin: Origin, present: Mapping[str, str]) -> dict[str, str]:
    """Return the configs to set on the filled topic. They would leave an untiered one out of the backup."""
    own = origin.configs
    return {COPY_DISABLE: own[COPY_DISABLE]} if is_tiered(present) and COPY_DISABLE in own else {}


async def require_bucket(cluster: Cluster, origin: Origin, wish: Wish) -> None:
    """Refuse a tiered topic for a cluster without a bucket, before anything is changed."""
    if before_records(origin, wish) and await lacks_bucket(cluster):
        raise refusal("The cluster has no bucket. Set kbroker.bucket.url on every broker.", origin, wish)


def refusal(why: str, origin: Origin, wish: Wish) -> Failure:
    """Return the failure for a cluster that does not tier the topic."""
    topic = origin.topic
    return Failure(
        f"{topic.name} is tiered, and this cluster cannot tier it. {why}\n  Alternatively, restore it "
        f"without tiering, which stores all {size_text(topic.data_bytes)} on the brokers' disks, once for "
        "each replica:\n    "
        f"{replace(wish, untiered=True).command(topic.id, wish.target)}"
    )

"""Decides when each tiered storage config is set during the restore of a tiered topic.

The target topic is created untiered, because its `local.retention.*` configs may conflict with this cluster's default
retention. The original cluster's retention defaults are set on the topic next. Tiering is then enabled before the first
record is written, because the topic may not fit on the disks. `remote.log.copy.disable` stops tiering, so it is set last.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from kbroker.cli.common import Failure
from kbroker.cli.restore.origin import Origin
from kbroker.cli.restore.wish import Wish
from kbroker.client.admin.backups import lacks_bucket
from kbroker.client.cluster import Cluster
from kbroker.config.tiering import COPY_DISABLE, REMOTE_STORAGE_ENABLE, is_tiered
from kbroker.text.sizes import size_text


def at_creation(configs: Mapping[str, str]) -> dict[str, str]:
    """Return the configs to create the topic with. A tiered topic's tiering configs are omitted, and are set later."""
    later = (REMOTE_STORAGE_ENABLE, COPY_DISABLE) if is_tiered(configs) else ()
    return {name: value for name, value in configs.items() if name not in later}


def before_records(origin: Origin, wish: Wish) -> dict[str, str]:
    """Return the config that enables tiering before records are copied, or {} if the target topic stays untiered."""
    return {REMOTE_STORAGE_ENABLE: "true"} if is_tiered(origin.configs) and not wish.untiered else {}


def after_records(origin: Origin, present: Mapping[str, str]) -> dict[str, str]:
    """Return the original topic's `remote.log.copy.disable` config, which is set after the records are copied.

    `present` has the target topic's configs. Returns {} if that topic is untiered, because `remote.log.copy.disable`
    would then exclude it from backups.
    """
    own = origin.configs
    return {COPY_DISABLE: own[COPY_DISABLE]} if is_tiered(present) and COPY_DISABLE in own else {}


async def require_bucket(cluster: Cluster, origin: Origin, wish: Wish) -> None:
    """Raise Failure if the target topic must be tiered, but the cluster has no bucket. Call this before any change."""
    if before_records(origin, wish) and await lacks_bucket(cluster):
        raise refusal("The cluster has no bucket. Set kbroker.bucket.url on every broker.", origin, wish)


def refusal(why: str, origin: Origin, wish: Wish) -> Failure:
    """Return the error for a cluster that cannot tier the topic. Its message suggests a restore with --untiered."""
    topic = origin.topic
    return Failure(
        f"{topic.name} is tiered, and this cluster cannot tier it. {why}\n  Alternatively, restore it "
        f"without tiering, which stores all {size_text(topic.data_bytes)} on the brokers' disks, once for "
        "each replica:\n    "
        f"{replace(wish, untiered=True).command(topic.id, wish.target)}"
    )

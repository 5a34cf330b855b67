"""The pages for one broker: its listeners, its replicas and its configs."""

from __future__ import annotations

from typing import NamedTuple

from starlette.responses import Response

from kbroker.client.admin import topics_and_configs
from kbroker.client.admin.config_sources import DEFAULT, OF_THE_BROKER, SOURCES
from kbroker.client.admin.survey import survey
from kbroker.client.errors import Disconnected, Unreachable
from kbroker.client.monitoring.health import BrokerHealth, Condition, Health, PartitionHealth
from kbroker.console.failures import Missing
from kbroker.console.page import Page
from kbroker.console.tables import Keys, Order, config_rank
from kbroker.errors import KafkaError

LISTENER_CONFIGS = ["listeners", "advertised.listeners"]


class Replica(NamedTuple):
    """A partition on one broker."""

    health: PartitionHealth
    leads: bool
    size_bytes: int | None
    is_internal: bool

    @property
    def sort_key(self) -> tuple[bool, str, int]:
        """The sort key by name, with internal topics last."""
        return self.is_internal, self.health.topic, self.health.partition


REPLICA_KEYS: Keys = {
    "condition": lambda replica: (list(Condition).index(replica.health.condition), *replica.sort_key),
    "partition": lambda replica: replica.sort_key,
    "role": lambda replica: not replica.leads,
    "size": lambda replica: replica.size_bytes,
}


async def show(page: Page) -> Response:
    """Show a broker and its replicas. This works for a broker that is down, because the others report its replicas."""
    order = Order.of(page, REPLICA_KEYS)
    found = await survey(page.cluster)
    health = Health(found)
    broker = _named(page, health)
    sizes = found.disks[broker.id].sizes if broker.id in found.disks else {}
    internal = {topic.name for topic in found.topics if topic.is_internal}
    replicas = [
        Replica(
            each, each.leader == broker.id, sizes.get((each.topic, each.partition)), each.topic in internal
        )
        for each in health.partitions
        if broker.id in each.replicas
    ]
    return page.render(
        "broker_partitions.html",
        broker=broker,
        is_controller=broker.id == found.controller,
        listeners=await _listeners(page, broker) if _is_responding(broker) else {},
        order=order,
        rows=page.rows(order.sorted(replicas)),
    )


async def configs(page: Page) -> Response:
    """Show a broker's configs. Explicitly set configs come first, followed by the most commonly used ones."""
    found = await survey(page.cluster)
    broker, described = _named(page, Health(found)), []
    with page.attempt():
        if not _is_responding(broker):
            raise Unreachable(
                f"the configs of broker {broker.id} cannot be read, because the broker is {broker.state}"
            )
        described = await topics_and_configs.describe_configs_with_defaults(
            page.cluster, topics_and_configs.BROKER, str(broker.id)
        )
    return page.render(
        "broker_configs.html",
        broker=broker,
        is_controller=broker.id == found.controller,
        configs=sorted(described, key=lambda each: (each.config_source == DEFAULT, config_rank(each.name))),
        sources=SOURCES,
        own=OF_THE_BROKER,
    )


def _named(page: Page, health: Health) -> BrokerHealth:
    for broker in health.brokers:
        if str(broker.id) == page.name:
            return broker
    raise Missing(f"there is no broker {page.name!r}. See the overview for a list of brokers")


def _is_responding(broker: BrokerHealth) -> bool:
    return broker.state not in ("down", "silent")


async def _listeners(page: Page, broker: BrokerHealth) -> dict[str, str]:
    """Return a broker's listener configs, or an empty dict if it is unreachable or denies this visitor access."""
    try:
        described = await topics_and_configs.describe_configs(
            page.cluster, topics_and_configs.BROKER, str(broker.id), LISTENER_CONFIGS
        )
    except (KafkaError, Unreachable, Disconnected):
        return {}
    return {each.name: each.value for each in described if each.value}

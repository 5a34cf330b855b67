"""Resolves a broker's configs from their sources, as the broker does, so that a change can be tried before it is made."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from kbroker.client.admin import topics_and_configs
from kbroker.client.cluster import Cluster
from kbroker.config.broker import BROKER_OPTIONS
from kbroker.config.topics import TOPIC_OPTIONS

Values = Mapping[str, str | None]  # the new values by config name; None unsets a config
# A broker's config values by name and config source. The lowest source number takes precedence.
Layers = dict[str, dict[int, str]]


async def layers_of(cluster: Cluster, node: int, names: Iterable[str]) -> Layers:
    """Return the values of those of these configs that a broker knows.

    The broker is asked directly, because a topic's synonyms omit log.retention.hours.
    """
    described = await topics_and_configs.describe_configs(
        cluster, topics_and_configs.BROKER, str(node), list(names)
    )
    return {
        config.name: {
            each.source: each.value
            for each in config.synonyms
            if each.name == config.name and each.value is not None
        }
        for config in described
    }


def changed(layers: Layers, source: int, values: Values) -> Layers:
    """Return `layers` after `values` have been set or unset in one source."""
    after = {name: dict(by_source) for name, by_source in layers.items()}
    for name, text in values.items():
        after.setdefault(name, {}).pop(source, None)
        if text is not None:
            after[name][source] = text
    return after


def value_of(layers: Layers, name: str) -> Any:
    """Return the parsed value of a broker config that is in effect. Raises BadValue."""
    option, text = BROKER_OPTIONS[name], _winner(layers, name)
    return option.parse(str(option.default) if text is None else text)


def default_names(topic_keys: Iterable[str]) -> list[str]:
    """Return the broker configs that provide the defaults of these topic configs."""
    return [name for key in topic_keys for name, _ in TOPIC_OPTIONS[key].falls_back_to]


def inherited_text(layers: Layers, topic_key: str) -> str | None:
    """Return the value that a topic config inherits from a broker, or None if none of its sources is set."""
    option = TOPIC_OPTIONS[topic_key]
    for name, factor in option.falls_back_to:
        if (text := _winner(layers, name)) is not None:
            return text if factor == 1 else str(max(option.parse(text) * factor, -1))
    return None


def _winner(layers: Layers, name: str) -> str | None:
    by_source = layers.get(name)
    return by_source[min(by_source)] if by_source else None

"""Decides whether an existing topic needs the retention that a file's topic inherited from its former brokers.

An import changes an existing topic only with --alter-existing. Two clusters often have different defaults, so an
inherited config fails the import only if the topic would otherwise delete records that the original topic keeps.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Any

from kbroker.config.options import BadValue
from kbroker.config.topics import TOPIC_OPTIONS

_POLICY = "cleanup.policy"


def has_effect(name: str, effective: Mapping[str, str]) -> bool:
    """Return whether a retention config applies to a topic with the `effective` configs."""
    needed = "delete" if name.startswith("retention.") else "compact"
    return name == _POLICY or needed in _parsed(_POLICY, effective)


def protects_records(name: str, value: str, effective: Mapping[str, str]) -> bool:
    """Return whether a topic with the `effective` configs deletes records that it would keep with `name=value`."""
    # The maximum lag promises when records are removed, but not that they are kept until then.
    if not has_effect(name, effective) or name == "max.compaction.lag.ms":
        return False
    wanted, present = _parsed(name, {name: value}), _parsed(name, effective)
    if name == _POLICY:
        return not set(present) <= set(wanted)
    return bool((inf if present < 0 else present) < (inf if wanted < 0 else wanted))


def _parsed(name: str, configs: Mapping[str, str]) -> Any:
    option = TOPIC_OPTIONS[name]
    try:
        return option.parse(configs[name])
    except (KeyError, BadValue):
        return option.default

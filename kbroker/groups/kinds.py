"""The table of the kinds of groups. A kind's module is imported with its first group."""

from __future__ import annotations

import importlib
from functools import cache
from typing import Any, NamedTuple

from kbroker.cluster import features

CLASSIC = "classic"
CONSUMER = "consumer"
SHARE = "share"
STREAMS = "streams"


class KindRow(NamedTuple):
    """One kind of group."""

    module: str  # below this package; has the functions of `group.Kind`
    key_types: tuple[int, ...]  # in `__consumer_offsets`; each key begins with the group id
    level: int  # below this feature level of the cluster its records are not loaded


KINDS: dict[str, KindRow] = {
    CLASSIC: KindRow("classic.kind", (2,), features.CLASSIC_GROUPS),
    CONSUMER: KindRow("consumer.kind", (3, 4, 5, 6, 7, 8, 16), features.CONSUMER_GROUPS),
    SHARE: KindRow("share.kind", (10, 11, 12, 13, 14, 15), features.SHARE_GROUPS),
    STREAMS: KindRow("streams.kind", (17, 19, 20, 21, 22, 23), features.STREAMS_GROUPS),
}

KIND_OF_KEY_TYPE = {key_type: name for name, row in KINDS.items() for key_type in row.key_types}


@cache
def module_of(kind: str) -> Any:
    """Return the `group.Kind` of a name."""
    return importlib.import_module(f"kbroker.groups.{KINDS[kind].module}")

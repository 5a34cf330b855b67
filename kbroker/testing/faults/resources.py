"""Extracts the groups, transactional ids, topics and partitions that a request refers to, as `RequestResource` tuples.

For an API without an entry in `error_places.PATHS`, only the request's top-level fields are used.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from kbroker.protocol.error_places import (
    GROUP,
    KEY,
    MARKER,
    PATHS,
    RESOURCE,
    TOPIC,
    TRANSACTIONAL_ID,
    Path,
    fields_of,
    name_of,
)
from kbroker.protocol.messages import APIS, REQUESTS
from kbroker.protocol.wire import ZERO_UUID

_OFFSET_FIELDS = ("committed_offset", "fetch_offset")
_KEY_TYPES = {0: GROUP, 1: TRANSACTIONAL_ID}
_RESOURCE_TYPES = {2: TOPIC, 32: GROUP}

TopicNames = Callable[[bytes], str | None]  # maps a topic id to the topic's name


class RequestResource(NamedTuple):
    """A resource that a request refers to, such as a partition with its topic and group. Unspecified fields are None."""

    group: str | None = None
    transactional_id: str | None = None
    topic: str | None = None
    partition: int | None = None
    offset: int | None = None  # the committed offset or the fetch offset


# The top-level request fields that identify a group or a transactional id.
_OWN_FIELDS = {
    "group_id": GROUP,
    "transactional_id": TRANSACTIONAL_ID,
    "v3_and_below_transactional_id": TRANSACTIONAL_ID,
    "key": KEY,
}
_MEANINGS = {KEY: (*_KEY_TYPES.values(),), RESOURCE: (*_RESOURCE_TYPES.values(),), MARKER: ()}


def kinds_named_by(api_key: int) -> set[str]:
    """Return the `RequestResource` fields that any version of an API's requests can set."""
    kinds = {level.kind for path in PATHS.get(APIS[api_key][1], ()) for level in path}
    kinds.update(_OWN_FIELDS[field.name] for field in REQUESTS[api_key].FIELDS if field.name in _OWN_FIELDS)
    return {meaning for kind in kinds for meaning in _MEANINGS.get(kind, (kind,))}


class Outline:
    """The nested lists of one request, such as topics and partitions, with the `RequestResource` of each element."""

    def __init__(self, request: Any, version: int, topic_names: TopicNames) -> None:
        self.request = request
        self.version = version
        self._topic_names = topic_names
        fields = fields_of(type(request), version)
        paths = PATHS.get(APIS[request.API_KEY][1], ())
        self.path: Path = next((path for path in paths if path[0].request in fields), ())
        self.top = RequestResource()  # the group or transactional id that applies to the entire request
        for name in _OWN_FIELDS.keys() & fields.keys():
            self.top = self.within(self.top, _OWN_FIELDS[name], getattr(request, name))

    def resources(self) -> list[RequestResource]:
        """Return the resources of the request's innermost elements, such as partitions. The list is never empty."""
        return [resource for resource, _ in self.leaves()]

    def leaves(self) -> Iterator[tuple[RequestResource, tuple[Any, ...]]]:
        """Yield the resource of each innermost element, with the chain of elements that leads to it, outermost first."""
        return self._leaves(self.top, (), self.request)

    def _leaves(
        self, resource: RequestResource, above: tuple[Any, ...], parent: Any
    ) -> Iterator[tuple[RequestResource, tuple[Any, ...]]]:
        level = self.path[len(above)] if len(above) < len(self.path) else None
        elements = getattr(parent, level.request) if level else None
        if level is None or not elements:
            yield resource, above
            return
        for element in elements:
            yield from self._leaves(self.within(resource, level.kind, element), (*above, element), element)

    def within(self, resource: RequestResource, kind: str, element: Any) -> RequestResource:
        """Return the resource of an element of the request or its response, whose parent refers to `resource`."""
        name = name_of(element, kind, self.version)
        if kind == TOPIC and not name and getattr(element, "topic_id", ZERO_UUID) != ZERO_UUID:
            name = self._topic_names(element.topic_id)
        meaning: str | None = kind
        if kind == KEY:
            meaning = _KEY_TYPES.get(self.request.key_type)
        elif kind == RESOURCE:
            meaning = _RESOURCE_TYPES.get(element.resource_type)
        if meaning is None or kind == MARKER:
            return resource
        offset = next((getattr(element, each) for each in _OFFSET_FIELDS if hasattr(element, each)), None)
        return resource._replace(offset=offset, **{meaning: name})

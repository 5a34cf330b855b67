"""`Refusal`: puts an error code into the response field where clients expect it, for part or all of a request."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from kbroker.cooperative import run_now
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.error_places import (
    GROUP,
    Level,
    Path,
    counterpart_of,
    fields_of,
    name_of,
    refusal_of,
    set_fields,
)
from kbroker.protocol.messages import APIS, RESPONSES
from kbroker.protocol.messages.share_fetch import AcknowledgedPartition
from kbroker.protocol.wire import Message, Struct
from kbroker.server.handlers.share_acknowledge import NO_LEADER
from kbroker.testing.faults.resources import Outline, RequestResource

MESSAGE = "a fault of the test"

# These APIs report group errors and partition errors in different fields, and clients do not accept one for the other.
_WITH_GROUP_ERRORS = ("OffsetFetch", "OffsetDelete")
_OF_PARTITIONS = frozenset(
    {
        ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC,
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNSTABLE_OFFSET_COMMIT,
    }
)
_ERROR_FIELDS = ("error_code", "partition_error_code")
# The values of the other response fields when there is an error, where they differ from the schema's defaults.
_BESIDE_AN_ERROR: dict[str, Any] = {
    "error_message": MESSAGE,
    "records": b"",
    **dict.fromkeys(("base_offset", "committed_offset", "high_watermark", "low_watermark"), -1),
    **dict.fromkeys(("node_id", "port", "producer_epoch"), -1),
}


def errors_in(struct: Struct) -> Iterator[int]:
    """Yield every error code in a response, in the order of its fields."""
    for field in struct.FIELDS:
        value = getattr(struct, field.name)
        if field.name in _ERROR_FIELDS and value:
            yield value
        elif isinstance(field.of, type) and isinstance(value, list):
            for element in value:
                yield from errors_in(element)


class Refusal:
    """An injected error for the elements of one request, such as partitions, whose `RequestResource` satisfies `chosen`."""

    def __init__(self, code: ErrorCode, outline: Outline, chosen: Callable[[RequestResource], bool]) -> None:
        self._code = code
        self._outline = outline
        self._chosen = chosen
        self._version = outline.version
        self._path = _path_to(code, outline)
        # Each rejected element of the request, preceded by its parents, as in (topic, partition). The list is empty if
        # the response has no field for the error, as for a Metadata request without topics.
        depth = len(self._path)
        self.refused = [
            elements[:depth]
            for resource, elements in outline.leaves()
            if chosen(resource) and len(elements) >= depth
        ]

    def cut_request(self) -> bool:
        """Remove the rejected elements from the request. Return whether the handler must still be called."""
        request = self._outline.request
        if self._path:
            self._cut(request, [level.request for level in self._path], self._outline.top)
        return bool(self._path) and (
            bool(getattr(request, self._path[0].request)) or _is_always_served(request)
        )

    def response(self, from_handler: Message | None) -> Message:
        """Return the handler's response `from_handler`, or a new response, with the error set for the rejected elements."""
        request = self._outline.request
        if not self._path:
            whole: Message = run_now(refusal_of(request, self._version, KafkaError(self._code, MESSAGE)))
            self._set_error(whole)
            set_fields(whole, self._version, member_id=getattr(request, "member_id", ""))
            return whole
        response = from_handler or RESPONSES[request.API_KEY]()
        self._cut(response, [level.response for level in self._path], self._outline.top)
        for elements in self.refused:
            parent: Struct = response
            for level, element in zip(self._path, elements, strict=True):
                parent = self._counterpart(parent, level, element)
            self._set_error(parent)
        return response

    def _cut(self, parent: Any, lists: list[str], resource: RequestResource) -> None:
        """Remove the rejected elements below `parent`, and any element whose children were all removed."""
        kind, kept = self._path[-len(lists)].kind, []
        for element in getattr(parent, lists[0]) or ():
            there = self._outline.within(resource, kind, element)
            if lists[1:] and getattr(element, lists[1]):
                self._cut(element, lists[1:], there)
                if getattr(element, lists[1]):
                    kept.append(element)
            elif not self._is_refused(there):
                kept.append(element)
        setattr(parent, lists[0], kept)

    def _is_refused(self, resource: RequestResource) -> bool:
        if self._path == self._outline.path:
            return self._chosen(resource)
        return any(name_of(group, GROUP, self._version) == resource.group for (group,) in self.refused)

    def _counterpart(self, parent: Struct, level: Level, element: Any) -> Struct:
        """Return the response element that corresponds to a request element. Add it to `parent` if it is missing."""
        struct, naming = counterpart_of(element, parent, level, self._version)
        siblings: list[Struct] = getattr(parent, level.response)
        for sibling in siblings:
            if all(getattr(sibling, name) == value for name, value in naming.items()):
                return sibling
        siblings.append(struct(**naming))
        return siblings[-1]

    def _set_error(self, struct: Struct) -> None:
        set_fields(
            struct, self._version, **dict.fromkeys(_ERROR_FIELDS, self._code.value), **_BESIDE_AN_ERROR
        )
        if isinstance(struct, AcknowledgedPartition):
            set_fields(struct, self._version, current_leader=NO_LEADER)


def _path_to(code: ErrorCode, outline: Outline) -> Path:
    """Return the path to the response elements that carry this error, or an empty path for a top-level error."""
    key, path = outline.request.API_KEY, outline.path
    if APIS[key][1] not in _WITH_GROUP_ERRORS or code in _OF_PARTITIONS:
        return path
    if path[0].kind == GROUP:
        return path[:1]
    return () if "error_code" in fields_of(RESPONSES[key], outline.version) else path


def _is_always_served(request: Message) -> bool:
    """Return whether the handler must be called even if all of the request's topics or partitions were rejected.

    A Metadata response still has to list the brokers, and a share session's epoch advances with every request.
    """
    return APIS[request.API_KEY][1] in ("Metadata", "ShareAcknowledge")

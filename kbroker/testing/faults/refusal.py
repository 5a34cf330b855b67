"""`Refusal`: puts an error code where clients look for it, for some elements of a request or for all of it."""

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
from kbroker.testing.faults.places import Outline, Place

MESSAGE = "a fault of the test"

# These APIs have errors of the group beside those of its partitions, and clients do not take one for the other.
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
# Kafka's values beside an error, where they are not the defaults of the schema.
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
    """The error of one request, for its elements whose places are `chosen`."""

    def __init__(self, code: ErrorCode, outline: Outline, chosen: Callable[[Place], bool]) -> None:
        self._code = code
        self._outline = outline
        self._chosen = chosen
        self._version = outline.version
        self._path = _path_to(code, outline)
        # Each refused element of the request, behind those that it lies in. Empty: the error has no place in the
        # response, as in that to a Metadata request without topics.
        depth = len(self._path)
        self.refused = [
            elements[:depth]
            for place, elements in outline.leaves()
            if chosen(place) and len(elements) >= depth
        ]

    def cut_request(self) -> bool:
        """Take the refused elements out of the request. Return whether the handler still has to answer."""
        request = self._outline.request
        if self._path:
            self._cut(request, [level.request for level in self._path], self._outline.top)
        return bool(self._path) and (
            bool(getattr(request, self._path[0].request)) or _is_always_served(request)
        )

    def response(self, answered: Message | None) -> Message:
        """Return the handler's response, if there is one, with the error in place of the refused elements."""
        request = self._outline.request
        if not self._path:
            whole: Message = run_now(refusal_of(request, self._version, KafkaError(self._code, MESSAGE)))
            self._set_error(whole)
            set_fields(whole, self._version, member_id=getattr(request, "member_id", ""))
            return whole
        response = answered or RESPONSES[request.API_KEY]()
        self._cut(response, [level.response for level in self._path], self._outline.top)
        for elements in self.refused:
            parent: Struct = response
            for level, element in zip(self._path, elements, strict=True):
                parent = self._counterpart(parent, level, element)
            self._set_error(parent)
        return response

    def _cut(self, parent: Any, lists: list[str], place: Place) -> None:
        """Remove the refused elements below `parent`, and those that have none left."""
        kind, kept = self._path[-len(lists)].kind, []
        for element in getattr(parent, lists[0]) or ():
            there = self._outline.within(place, kind, element)
            if lists[1:] and getattr(element, lists[1]):
                self._cut(element, lists[1:], there)
                if getattr(element, lists[1]):
                    kept.append(element)
            elif not self._is_refused(there):
                kept.append(element)
        setattr(parent, lists[0], kept)

    def _is_refused(self, place: Place) -> bool:
        if self._path == self._outline.path:
            return self._chosen(place)
        return any(name_of(group, GROUP, self._version) == place.group for (group,) in self.refused)

    def _counterpart(self, parent: Struct, level: Level, element: Any) -> Struct:
        """Return the element of the response that answers one of the request. Add it to `parent` if it is missing."""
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
    """Return the path to the elements that carry this error. Empty: the response itself carries it."""
    key, path = outline.request.API_KEY, outline.path
    if APIS[key][1] not in _WITH_GROUP_ERRORS or code in _OF_PARTITIONS:
        return path
    if path[0].kind == GROUP:
        return path[:1]
    return () if "error_code" in fields_of(RESPONSES[key], outline.version) else path


def _is_always_served(request: Message) -> bool:
    """Tell whether a request without elements is served.

    The brokers of a Metadata response stand outside its topics, and a share session counts every request.
    """
    return APIS[request.API_KEY][1] in ("Metadata", "ShareAcknowledge")

"""`RequestMeters`: a meter for each API, and the search for error codes in its responses."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from kbroker.observe.meters import RequestMeter
from kbroker.protocol.layout import Source
from kbroker.protocol.messages import RESPONSES
from kbroker.protocol.wire import ARRAY, Field, Struct
from kbroker.seams import Clock


class RequestMeters:
    """The meters of the APIs that have had a request."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.by_api_key: dict[int, RequestMeter] = {}

    def of(self, api_key: int) -> RequestMeter:
        """Return an API's meter, which all its versions share."""
        if api_key not in self.by_api_key:
            errors_in = compile_error_search(RESPONSES[api_key])
            self.by_api_key[api_key] = RequestMeter(self._clock.monotonic, errors_in)
        return self.by_api_key[api_key]


def compile_error_search(cls: type[Struct]) -> Callable[[Any], set[int] | None]:
    """Return a function that finds the error codes at all levels of a response; it returns None if there are none.

    Every response is searched, so for speed the function is generated from the message declaration, as encoders are.
    """
    source = Source()
    source.add("found = None", *_search_lines(cls, "response"), "return found")
    search: Callable[[Any], set[int] | None] = source.compile("search(response)", f"<{cls.__name__} errors>")
    return search


def _search_lines(cls: type[Struct], struct: str) -> Iterator[str]:
    """Yield the lines of Python source code that add the error codes in the variable `struct` to `found`."""
    for field in filter(_has_error_code, cls.FIELDS):
        value = f"{struct}.{field.name}"
        if isinstance(field.of, type):
            item = f"{struct}_{field.name}"
            if field.shared or field.uniform:  # see `protocol.arrays`
                value = f"getattr({value}, 'with_errors', {value})"
            yield f"for {item} in {value} or ():" if field.type == ARRAY else f"if {item} := {value}:"
            yield from (f" {line}" for line in _search_lines(field.of, item))
        else:
            yield from (f"if {value}:", " found = found or set()", f" found.add(int({value}))")


def _has_error_code(field: Field) -> bool:
    if isinstance(field.of, type):
        return any(map(_has_error_code, field.of.FIELDS))
    return field.name.endswith("error_code")

"""Subscriptions by regular expression, in RE2's syntax. RE2 matches in linear time, which Python's `re` does not."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from kbroker.cooperative import Pace, Work
from kbroker.errors import ErrorCode, KafkaError

# A pattern is compiled on the loop, and one match cannot pause. These keep both within some ten milliseconds. A pattern
# beyond one of them gets INVALID_REGULAR_EXPRESSION.
LENGTH_MAX = 8192
UNICODE_CLASSES_MAX = 32
MEMORY_BYTES_MAX = 1 << 20

# Items of a `Pace` for one match: a fixed part, and one for so many instructions times characters of the name.
_MATCH_ITEMS = 4
_STEPS_PER_ITEM = 500


class Matches(NamedTuple):
    """The topics that a pattern matched."""

    topics: frozenset[str]
    at_ms: int  # wall clock
    names_version: int = -1  # of the `TopicCatalog`; -1: the matches are from the log


def compiled(pattern: str) -> Any:
    """Return a pattern as RE2 has compiled it. KafkaError if it is invalid or too large, or without RE2."""
    try:
        import re2  # type: ignore[import-untyped]
    except ImportError:  # an extra: it has no wheels for musl
        raise KafkaError(
            ErrorCode.INVALID_REGULAR_EXPRESSION,
            "This broker cannot match patterns: subscribe by name, or install kbroker with the extra patterns "
            "(in a clone: pip install '.[patterns]').",
        ) from None
    if len(pattern) > LENGTH_MAX:
        raise _invalid(f"{pattern[:50]}...", f"it is longer than {LENGTH_MAX} characters")
    if pattern.lower().count("\\p") > UNICODE_CLASSES_MAX:
        raise _invalid(pattern, f"it has more than {UNICODE_CLASSES_MAX} Unicode classes")
    options = re2.Options()
    options.max_mem, options.log_errors, options.never_capture = MEMORY_BYTES_MAX, False, True
    try:
        return re2.compile(pattern.encode(errors="replace"), options)
    except re2.error as error:
        [why] = error.args
        raise _invalid(pattern, why.decode(errors="replace") if isinstance(why, bytes) else why) from None


def matching(
    pattern: str, names: list[str], may_describe: Callable[[str], bool] | None
) -> Work[frozenset[str] | None]:
    """Return the names that a pattern matches as a whole, without topics that the member may not describe.

    None if the pattern cannot be compiled here.
    """
    try:
        regex = compiled(pattern)
    except KafkaError:  # another broker has accepted it
        return None
    found, pace, size = [], Pace(), regex.programsize
    for name in names:
        if regex.fullmatch(name.encode()) and (may_describe is None or may_describe(name)):
            found.append(name)
        if pace.over(_MATCH_ITEMS + size * len(name) // _STEPS_PER_ITEM):
            yield
    return frozenset(found)


def _invalid(pattern: str, why: str) -> KafkaError:
    return KafkaError(
        ErrorCode.INVALID_REGULAR_EXPRESSION,
        f"SubscribedTopicRegex `{pattern}` is not a valid regular expression: {why}.",
    )

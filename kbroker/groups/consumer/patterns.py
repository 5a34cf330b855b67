"""Subscriptions by regular expression: the limits of a pattern, and the topics that it matches.

`regex` is imported at the first pattern, so that a start does not pay for it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from kbroker.cooperative import Work
from kbroker.errors import ErrorCode, KafkaError

# A pattern beyond one of these limits gets INVALID_REGULAR_EXPRESSION.
# A pattern is read without a pause: some tens of milliseconds at this length.
LENGTH_MAX = 8192
# Instructions, with counted repetitions written out. They bound the time and the memory of matching.
# Up to 0.5.0 the limit was 1 MiB of RE2's instructions, which are up to 175,000 of ours.
SIZE_MAX = 200_000

_SHOWN_MAX = 80  # characters of a pattern in a message: the reason behind it must fit into a line of the log


class Matches(NamedTuple):
    """The topics that a pattern matched."""

    topics: frozenset[str]
    at_ms: int  # wall clock
    names_version: int = -1  # of the `TopicCatalog`; -1: the matches are from the log


def check(pattern: str) -> None:
    """Raise KafkaError if a member may not subscribe to a pattern."""
    from kbroker.regex.syntax import InvalidPattern, parse

    if len(pattern) > LENGTH_MAX:
        raise _invalid(pattern, f"it is longer than {LENGTH_MAX} characters")
    try:
        code = parse(pattern)
    except InvalidPattern as error:
        raise _invalid(pattern, str(error)) from None
    if code.size > SIZE_MAX:
        raise _invalid(
            pattern, "it is too large when its repetitions are expanded. Use smaller counts, * or +"
        )


def matching(
    pattern: str, names: list[str], may_describe: Callable[[str], bool] | None
) -> Work[frozenset[str] | None]:
    """Return the names that a pattern matches as a whole, without topics that the member may not describe.

    A broker has accepted the pattern, so the limits do not apply again. None if its syntax is that of a later version.
    """
    from kbroker.regex.matcher import full_matches
    from kbroker.regex.syntax import InvalidPattern, parse

    try:
        code = parse(pattern)
    except InvalidPattern:
        return None
    found = []
    yield len(pattern)
    for name in (yield from full_matches(code, names)):
        if may_describe is None or may_describe(name):
            found.append(name)
        yield 1
    return frozenset(found)


def _invalid(pattern: str, why: str) -> KafkaError:
    shown = pattern if len(pattern) <= _SHOWN_MAX else f"{pattern[:_SHOWN_MAX]}..."
    return KafkaError(
        ErrorCode.INVALID_REGULAR_EXPRESSION,
        f"SubscribedTopicRegex `{shown}` is not a valid regular expression: {why}.",
    )

"""The wait of every test that polls on the real clock."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

LIMIT_S = 60.0  # every wait ends, also on a machine that stands still for a while
_ANYTHING = object()


def eventually(
    look: Callable[[], Any],
    what: str = "",
    *,
    equals: object = _ANYTHING,
    such_that: Callable[[Any], object] = bool,
    despite: type[Exception] | tuple[type[Exception], ...] = (),
    explain: Callable[[], object] = str,
    limit_s: float = LIMIT_S,
    pause_s: float = 0.02,
) -> Any:
    """Call `look` until its result is true, equals `equals` or satisfies `such_that`, and return that result.

    An error of `despite` counts as "not yet". A failure names `what`, the last result, and what `explain` returns.
    """
    __tracebackhide__ = True
    deadline = time.monotonic() + limit_s
    while True:
        try:
            found = look()
        except despite as error:
            found = error
        else:
            if such_that(found) if equals is _ANYTHING else equals == found:
                return found
        if time.monotonic() >= deadline:
            expected = "" if equals is _ANYTHING else f"\nexpected: {equals!r}"
            raise AssertionError(f"not within {limit_s:g} s: {what}{expected}\nlast: {found!r}\n{explain()}")
        time.sleep(pause_s)

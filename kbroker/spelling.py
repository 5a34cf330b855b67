"""The hint for a mistyped name."""

from __future__ import annotations

from collections.abc import Iterable


def did_you_mean(word: str, names: Iterable[str], *, otherwise: str | None = None) -> str:
    """The end of a sentence about a name that is not there: the one that is nearest, else all of them, if that helps."""
    import difflib

    by_lower = {
        name.lower(): name for name in names
    }  # whatever the case: Windows' users write NUM.PARTITIONS
    near = difflib.get_close_matches(word.lower(), list(by_lower), n=1)
    if near:
        return f": did you mean {by_lower[near[0]]}?"
    return f": choose among {otherwise}" if otherwise else ""

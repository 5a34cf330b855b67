""" "Did you mean" hints for mistyped names.

People follow a hint without reading the documentation, and keep the value that they typed. A flag or config that
deletes data is therefore suggested only for an obvious typo, and never just because it is the closest match.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

# The largest edit distance that counts as a typo, ignoring case and separators.
SLIP_CHARACTERS_MAX = 2
# A longer word gets no hint, because it is unlikely to have been typed, and the comparison takes quadratic time.
WORD_CHARACTERS_MAX = 255

# Patterns of the flags and configs that delete data. They are strings, so that they are compiled only when a name is
# wrong. Local retention configs are excluded, because they remove only a copy.
_DELETING_FLAG = (
    r"--(.*-)?(delete|discard|execute|force|permanent|prune|remove|replace|reset|unclean|unset|wider|yes)\b"
)
_DELETING_CONFIG = (
    r"(?s)(?!.*local\.retention)(.*\.)?"
    r"(retention\.(ms|minutes|hours|bytes|disk\..*)|cleanup\.policy|compaction\.lag\.ms|delete\.on\.disable"
    r"|copy\.disable|unclean\.leader\.election\.enable)$"
)


def did_you_mean(word: str, names: Iterable[str], *, otherwise: str | None = None) -> str:
    """Return a suffix for an "unknown name" message that suggests the closest of `names`.

    If there is no suitable match, the suffix lists the choices in `otherwise`, or is empty if `otherwise` is None.
    """
    import difflib

    by_lower = {
        name.lower(): name for name in names
    }  # ignore case, because Windows users write NUM.PARTITIONS
    near = (
        difflib.get_close_matches(word.lower(), list(by_lower), n=1)
        if len(word) <= WORD_CHARACTERS_MAX
        else []
    )
    if near and may_propose(word, near[0]):
        return f": did you mean {by_lower[near[0]]}?"
    return f". Choose from {otherwise}" if otherwise else ""


def may_propose(typed: str, name: str) -> bool:
    """Return whether `name` is safe to suggest, because it deletes nothing or `typed` is an obvious typo of it."""
    if not (re.match(_DELETING_FLAG, name) or re.match(_DELETING_CONFIG, name)):
        return True
    if typed.lower().startswith("--no"):  # --no-prune asks for the opposite of --prune
        return False
    return is_slip(typed, name)


def is_slip(typed: str, name: str) -> bool:
    """Tell whether two names differ only in case, separators and a few characters."""
    typed, name = (re.sub(r"[\W_]", "", each.lower()) for each in (typed, name))
    return (
        abs(len(typed) - len(name)) <= SLIP_CHARACTERS_MAX and _distance(typed, name) <= SLIP_CHARACTERS_MAX
    )


def _distance(one: str, other: str) -> int:
    """Return the number of characters to insert, delete or replace between two texts (Levenshtein)."""
    row = list(range(len(other) + 1))
    for count, character in enumerate(one, 1):
        above, row = row, [count]
        for at, each in enumerate(other):
            row.append(min(above[at] + (character != each), above[at + 1] + 1, row[at] + 1))
    return row[-1]

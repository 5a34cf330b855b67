"""`IdPattern`: a client's regular expression for transactional ids, with a bound on the time of each match.

Kafka matches by RE2, in linear time. Python's engine backtracks and cannot be stopped, so a pattern is taken only if its
form bounds the number of steps.
"""

from __future__ import annotations

import re
import warnings

from kbroker.errors import ErrorCode, KafkaError

CHARACTERS_MAX = 1000
# The bound on the steps of one match: some tens of milliseconds. `.*a.*b.*` passes for ids of 200 characters.
STEPS_MAX = 10_000_000
# A step may compare the rest of the pattern: so many of its characters count as one more.
CHARACTERS_PER_STEP = 16
# Ranges that end beyond ASCII: each takes milliseconds to compile.
WIDE_RANGES_MAX = 4
STEPS_PER_ITEM = 1000  # of work in slices

# Escapes and classes, each of which matches one character; then the starts of groups that need no backtracking.
_ATOM = re.compile(r"\\[^1-9]|\[\^?\]?(?:\\.|[^]\\])*\]|\(\?(?:i\)|i?:)", re.DOTALL)
_WIDE_RANGE = re.compile(r"-(?:\\?[^\x00-\x7f]|\\[uUN])")
_REPEAT = re.compile(r"[*+{]")
# a repeated group, a look-around or other extension, a back-reference
_UNBOUNDED = re.compile(r"\)[*+{]|\(\?|\\")


class IdPattern:
    """Matches whole ids. Raises INVALID_REGULAR_EXPRESSION, with a message that names the fix."""

    def __init__(self, pattern: str) -> None:
        if len(pattern) > CHARACTERS_MAX:
            raise _refusal(f"use a pattern of at most {CHARACTERS_MAX} characters")
        if len(_WIDE_RANGE.findall(pattern)) > WIDE_RANGES_MAX:
            raise _refusal(f"use a pattern with at most {WIDE_RANGES_MAX} ranges beyond ASCII")
        form = _ATOM.sub("a", pattern)
        if _UNBOUNDED.search(form):
            raise _refusal("use a pattern without repeated groups, look-arounds and back-references")
        try:
            # Python warns of what it reads in another way, such as [[:alpha:]].
            with warnings.catch_warnings(action="error"):
                self._compiled = re.compile(pattern)
        except (re.error, Warning, OverflowError, RecursionError) as error:
            raise _refusal(f"correct the pattern: {error}") from None
        self._repeats = len(_REPEAT.findall(form))
        # Alternatives of one group add up, and those of several groups multiply.
        bars, groups = form.count("|"), form.count(")")
        self._choices: int = 2 ** form.count("?") * min(2**bars, (bars + 1) ** (groups + 1))
        self._choices *= 1 + len(form) // CHARACTERS_PER_STEP

    def matches(self, name: str) -> bool:
        """Tell whether the pattern matches all of an id."""
        if self._steps(name) > STEPS_MAX:
            raise _refusal("use a pattern with fewer of * + ? { |")
        return self._compiled.fullmatch(name) is not None

    def items(self, name: str) -> int:
        """Return the most that a match costs, in items of work in slices."""
        return 1 + self._steps(name) // STEPS_PER_ITEM

    def _steps(self, name: str) -> int:
        positions: int = (len(name) + 1) ** max(self._repeats, 1)
        return self._choices * positions


def _refusal(cure: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_REGULAR_EXPRESSION, cure)

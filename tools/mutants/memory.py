"""Remembers between runs how long each test takes, and which tests have caught a mutant of each function.

Both only decide the order of tests, so outdated entries cannot change a verdict.
"""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Sequence
from pathlib import Path

from tools.mutants.mutations import Mutant
from tools.mutants.ranking import Test, file_of
from tools.mutants.search import Result, function_of
from tools.mutants.workspace import CACHE

FILE = CACHE / "memory.json"
# Above the highest score of the ranking, which is 1.
CATCHER_SCORE = 2.0


class Memory:
    """The contents of the file, which may be missing."""

    def __init__(self) -> None:
        try:
            saved = json.loads(FILE.read_text())
        except (FileNotFoundError, ValueError):
            saved = {}
        self.seconds: dict[str, float] = saved.get("seconds", {})
        self._catchers: dict[str, dict[str, Test]] = saved.get("catchers", {})

    def scores(self, mutant: Mutant, test_files: Collection[Path]) -> dict[Test, float]:
        """Return high scores for the earlier catchers of a mutant's function, and the highest for its own."""
        saved = self._catchers.get(function_of(mutant), {})
        catchers = {name: test for name, test in saved.items() if Path(file_of(test)) in test_files}
        scores = dict.fromkeys(catchers.values(), CATCHER_SCORE / 2)
        return scores | ({own: CATCHER_SCORE} if (own := catchers.get(_name_of(mutant))) else {})

    def add(self, results: Sequence[Result]) -> None:
        """Save what the searches have learned."""
        for result in results:
            self.seconds |= result.seconds
        for finding in (each for result in results for each in result.findings):
            if finding.caught_by is not None:
                catchers = self._catchers.setdefault(function_of(finding.mutant), {})
                catchers[_name_of(finding.mutant)] = finding.caught_by.test
        written = FILE.with_suffix(f".{os.getpid()}")
        written.write_text(json.dumps({"seconds": self.seconds, "catchers": self._catchers}))
        written.replace(FILE)


def _name_of(mutant: Mutant) -> str:
    """Return a name that stays the same when the mutant's line moves."""
    return f"{mutant.change}: {mutant.code}"

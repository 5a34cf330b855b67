"""Sorts the findings into caught mutants, survivors, and lines that could not be tested, and describes them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import groupby

from tools.mutants.changes import Lines
from tools.mutants.search import Finding

# The reasons for which a line is not tested.
NOT_PYTHON = "the file is not valid Python"
OUTSIDE = "they are outside of functions"
NO_MUTANT = "they have no condition, and no statement that can be deleted"
NOT_SAMPLED = "their mutants are not in the sample"
NO_TIME = "the time ran out"
AT_IMPORT = "they run only during an import"
UNRELIABLE = "the tests that run them also fail without a mutant"
UNREACHED = "none of the tests that were tried runs them"


def _obstacle(finding: Finding, unreliable: Collection[str]) -> str | None:
    """Return the reason for which a mutant is neither caught nor a survivor."""
    if finding.caught_by is not None or finding.passed:
        return None
    if finding.affected:
        return UNRELIABLE if all(case.id in unreliable for case in finding.affected) else NO_TIME
    if not finding.is_surveyed:
        return NO_TIME
    if finding.ran_in:
        return None
    return AT_IMPORT if finding.ran_at_import else UNREACHED


def _ranges(lines: set[int]) -> str:
    runs = (
        [line for _, line in run]
        for _, run in groupby(enumerate(sorted(lines)), lambda each: each[1] - each[0])
    )
    return ", ".join(f"{run[0]}-{run[-1]}" if run[1:] else str(run[0]) for run in runs)


def _evidence(finding: Finding) -> str:
    if finding.passed:
        return f"tests that it affects: {len(finding.affected)}, of which it passes {finding.passed}"
    return f"tests that run it: {finding.ran_in}, and it is {finding.mutant.change} in them"


class Report:
    """The outcome of a run. `omitted` has the lines without a sampled mutant, by their reason."""

    def __init__(
        self, findings: Sequence[Finding], omitted: Mapping[str, Lines], unreliable: Collection[str]
    ) -> None:
        self._unreliable, self._count = sorted(unreliable), len(findings)
        self._untested = dict(omitted)
        self._caught: list[Finding] = []
        self._survivors: list[Finding] = []
        for finding in sorted(findings, key=lambda each: each.mutant):
            if reason := _obstacle(finding, unreliable):
                self._untested.setdefault(reason, defaultdict(set))[finding.mutant.path].add(
                    finding.mutant.span[0]
                )
            else:
                (self._survivors if finding.caught_by is None else self._caught).append(finding)

    @property
    def is_complete(self) -> bool:
        """Tell whether every sampled mutant is caught."""
        return len(self._caught) == self._count

    def catches(self) -> Iterator[str]:
        """Yield a line for each caught mutant."""
        yield from (
            f"{each.mutant} is caught by {each.caught_by.id}" for each in self._caught if each.caught_by
        )

    def lines(self, files_max: int | None = None) -> Iterator[str]:
        """Yield the text. `files_max` shortens the lists of lines that have no sampled mutant."""
        for reason, untested in self._untested.items():
            if untested:
                yield f"Lines that were not tested, because {reason}:"
                is_shortened = reason in (NOT_PYTHON, OUTSIDE, NO_MUTANT, NOT_SAMPLED)
                shown = sorted(untested)[: files_max if is_shortened else None]
                yield from (f"  {path}: {_ranges(untested[path])}" for path in shown)
                if len(shown) < len(untested):
                    yield f"  and lines of {len(untested) - len(shown)} more files"
        if self._unreliable:
            yield "Tests that were not used, because they fail without a mutant:"
            yield from (f"  {each}" for each in self._unreliable)
        if self._survivors:
            yield "Survivors:"
            yield from (f"  {each.mutant} ({_evidence(each)})" for each in self._survivors)
        caught, survived = len(self._caught), len(self._survivors)
        untried = self._count - caught - survived
        yield f"mutants: {self._count}, caught: {caught}, survived: {survived}, not tested: {untried}"

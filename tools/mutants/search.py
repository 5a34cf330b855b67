"""Searches for a test that catches each mutant, until the time is up.

The search has rounds with growing allowances, so that every mutant meets its most promising tests before a survivor
gets more time. In each round, each source file has two stages:

1. A *survey* runs further tests without a mutant. It shows which mutants would make a difference in each test. A weakened
   condition makes none in a test in which that condition already has the forced value.
2. Each mutant that is not caught yet meets the tests in which it makes a difference.

A test catches a mutant only if it fails with the mutant, then passes without it, and then fails with it again. A test
that fails without a mutant is not used any more.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import groupby

from tools.mutants.mutations import Mutant
from tools.mutants.ranking import Test, file_of
from tools.mutants.trials import Case, Outcome, Trials

# For each round, the seconds of surveys for each function, and the seconds of tests for each mutant.
ROUNDS = ((1, 1.5), (3, 3), (8, 6), (25, 15))
# A test hangs if it takes this many times as long as without the mutant, and these seconds more.
HANG_TIMES = 3
HANG_SECONDS = 4.0
# The time for starting a test's fixtures in a new process.
FIXTURE_SECONDS = 3.0
# The assumed duration of a case that has never run.
QUICK_SECONDS, SLOW_SECONDS = 0.03, 0.6


@dataclass
class Finding:
    """The state of the search for one mutant."""

    mutant: Mutant
    scores: Mapping[Test, float] = field(repr=False)
    is_surveyed: bool = False
    ran_at_import: bool = False
    ran_in: int = 0  # the number of cases that run its code
    affected: list[Case] = field(default_factory=list)  # the cases in which it makes a difference
    tried: set[Case] = field(default_factory=set)
    passed: int = 0
    caught_by: Case | None = None


@dataclass
class Result:
    """The findings of a search, and what it has learned about the tests."""

    findings: list[Finding]
    seconds: dict[str, float]  # the duration of each case, by its id
    unreliable: set[str] = field(default_factory=set)  # the cases and files that fail without a mutant


def function_of(mutant: Mutant) -> str:
    return f"{mutant.path}::{mutant.function}"


class Search:
    """One search. The number of a mutant is its index in `result.findings`."""

    def __init__(
        self, trials: Trials, result: Result, seconds_left: Callable[[], float], say: Callable[[str], None]
    ) -> None:
        self._trials, self._result, self._seconds_left, self._say = trials, result, seconds_left, say
        self._cases: dict[Test, list[Case]] = defaultdict(list)
        declared = {test for finding in result.findings for test in finding.scores}
        for case in trials.cases:
            self._cases[case.test if case.test in declared else f"{file_of(case.test)}::"].append(case)
        self._surveyed: dict[Case, Outcome] = {}
        self._surveys_of: Counter[str] = Counter()  # by test file
        self._reaching_files: dict[str, set[str]] = defaultdict(set)  # by function

    def run(self) -> None:
        findings = self._result.findings
        self._result.unreliable.update(self._trials.uncollected)
        for number in self._trials.ran_at_import:
            findings[number].ran_at_import = True
        for index, (survey_seconds, test_seconds) in enumerate(ROUNDS):
            left = [(number, each) for number, each in enumerate(findings) if each.caught_by is None]
            for _, group in groupby(left, lambda each: each[1].mutant.path):
                of_file = dict(group)
                self._survey(list(of_file.values()), survey_seconds)
                for number, finding in of_file.items():
                    self._try(number, finding, test_seconds)
            caught = sum(each.caught_by is not None for each in findings)
            left_seconds = max(self._seconds_left(), 0)
            self._say(
                f"round {index + 1}: {caught} of {len(findings)} mutants are caught, {left_seconds:.0f} s are left"
            )
            if caught == len(findings) or not left_seconds:
                break
        # A late survey can find the first test for a mutant of an earlier file.
        for number, finding in enumerate(findings):
            if finding.caught_by is None and not finding.passed:
                self._try(number, finding, ROUNDS[0][1])

    def _cost(self, cases: Iterable[Case]) -> float:
        known = self._result.seconds
        return sum(known.get(each.id, SLOW_SECONDS if each.is_slow else QUICK_SECONDS) for each in cases)

    # -- surveys

    def _survey(self, findings: Sequence[Finding], seconds: float) -> None:
        chosen: list[Case] = []
        functions = {function_of(each.mutant) for each in findings}
        for function in sorted(functions):
            own = [each for each in findings if function_of(each.mutant) == function]
            chosen += self._promising(function, own, seconds)
        limits = dict.fromkeys(_by_file(chosen), HANG_SECONDS + FIXTURE_SECONDS + 2 * seconds)
        # The estimates can be far too low, so the clock limits a survey too.
        until = max(self._seconds_left() - FIXTURE_SECONDS - 2 * seconds * len(functions), 0)
        while limits and self._seconds_left() > until:
            with closing(self._trials.run(dict(limits), None)) as outcomes:
                for index, (case, outcome) in enumerate(outcomes):
                    if index and not outcome.has_passed and not outcome.is_late:
                        break  # an earlier case may be the cause, so this one begins the next trial
                    del limits[case]
                    self._record(case, outcome)
                    if self._seconds_left() <= until:
                        break
        for finding in findings:
            finding.is_surveyed |= self._seconds_left() > 0

    def _promising(self, function: str, findings: Sequence[Finding], seconds: float) -> list[Case]:
        """Return the cases that are most likely to cover a function's mutants, and take about this long together."""
        scores: dict[Test, float] = {}
        for finding in findings:
            for test, score in finding.scores.items():
                scores[test] = max(scores.get(test, 0), score)
        fresh = {test: [each for each in self._cases[test] if each not in self._surveyed] for test in scores}

        def priority(test: Test) -> float:
            file = file_of(test)
            evidence = 2 if file in self._reaching_files[function] else 1 / (1 + 0.1 * self._surveys_of[file])
            return _priority(scores[test] * max(evidence, 0.4), self._cost(fresh[test]))

        ranked = sorted(fresh, key=priority, reverse=True)
        return self._first([case for test in ranked for case in fresh[test]], seconds)

    def _first(self, cases: Sequence[Case], seconds: float) -> list[Case]:
        for count, case in enumerate(cases):
            if seconds <= 0:
                return list(cases[:count])
            seconds -= self._cost([case])
        return list(cases)

    def _record(self, case: Case, outcome: Outcome) -> None:
        if outcome.is_late:  # a later round has a higher limit
            self._result.seconds[case.id] = outcome.seconds
            return
        self._surveyed[case] = outcome
        if not outcome.has_passed:
            self._result.unreliable.add(case.id)
            for number in outcome.differed:  # for the report, which then gives the right reason
                self._result.findings[number].affected.append(case)
            return
        # Most of a long setup is for fixtures that the following cases share.
        self._result.seconds[case.id] = round(min(outcome.seconds, outcome.call_seconds + 0.3), 3)
        self._surveys_of[file_of(case.test)] += 1
        for number in outcome.ran:
            finding = self._result.findings[number]
            finding.ran_in += 1
            self._reaching_files[function_of(finding.mutant)].add(file_of(case.test))
        for number in outcome.differed:
            self._result.findings[number].affected.append(case)

    # -- trials with a mutant

    def _try(self, number: int, finding: Finding, seconds: float) -> None:
        priorities = {
            case: _priority(finding.scores.get(case.test, 0.1), self._cost([case]))
            for case in finding.affected
            if case.id not in self._result.unreliable
        }
        # Further cases of one test, or of one file, are less likely to show something new.
        repeats: Counter[str] = Counter()
        for case in sorted(priorities, key=priorities.__getitem__, reverse=True):
            repeats.update([case.test, file_of(case.test)])
            priorities[case] /= math.sqrt(repeats[case.test] * math.sqrt(repeats[file_of(case.test)]))
        untried = (case for case in priorities if case not in finding.tried)
        ranked = sorted(untried, key=priorities.__getitem__, reverse=True)
        limits = {
            case: _hang_limit(self._surveyed[case]) + FIXTURE_SECONDS
            for case in _by_file(self._first(ranked, seconds))
        }
        while limits and finding.caught_by is None and self._seconds_left() > 0:
            failed = self._first_failure(number, finding, limits)
            if failed is not None and self._is_caught_by(failed, number):
                finding.caught_by = failed
            limits = {case: limit for case, limit in limits.items() if case not in finding.tried}

    def _first_failure(self, number: int, finding: Finding, limits: Mapping[Case, float]) -> Case | None:
        with closing(self._trials.run(limits, number)) as outcomes:
            for case, outcome in outcomes:
                finding.tried.add(case)
                if not outcome.has_passed:
                    return case
                finding.passed += 1
                if self._seconds_left() <= 0:
                    break
        return None

    def _is_caught_by(self, case: Case, number: int) -> bool:
        """Tell whether a case that has failed with a mutant passes without it, and then fails with it again."""
        [(_, control)] = self._trials.run(
            {case: 2 * (_hang_limit(self._surveyed[case]) + FIXTURE_SECONDS)}, None
        )
        if not control.has_passed:
            self._result.unreliable.add(case.id)
            return False
        [(_, again)] = self._trials.run({case: _hang_limit(control)}, number)
        self._result.findings[number].passed += again.has_passed
        return not again.has_passed


def _priority(score: float, seconds: float) -> float:
    return score / math.pow(seconds + 0.5, 0.3)


def _hang_limit(without_mutant: Outcome) -> float:
    return HANG_TIMES * without_mutant.seconds + HANG_SECONDS


def _by_file(cases: Sequence[Case]) -> list[Case]:
    """Move the cases of each file next to its first one, so that they share their fixtures."""
    files = list(dict.fromkeys(file_of(each.test) for each in cases))
    return sorted(cases, key=lambda case: files.index(file_of(case.test)))

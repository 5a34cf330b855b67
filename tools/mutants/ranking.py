"""Guesses which tests cover a mutant, without running or importing them.

A test's score is the product of three signs:

- Its file belongs to the mutant's file: the two have the same name or folder, one imports the other, or they were
  committed together, above all in the commits that wrote the mutant's function.
- It shares rare words with the mutant's function, and above all with the lines around the mutant.
- It has changed since the revision, as the mutant's line has.

A wrong guess costs only time, or leaves a false survivor, because `search` checks what each test really runs.
"""

from __future__ import annotations

import math
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path

from tools.mutants.changes import Lines
from tools.mutants.mutations import Mutant

# A test function with all its parameters, as "FILE::NAME". The name is empty for tests that no `def` declares.
Test = str

# The number of test files that are considered for one mutant.
FILES_MAX = 12
# If a change has no more tests than this, each of them is considered for each mutant, whatever its file.
CHANGED_TESTS_MAX = 100
NEAR_LINES = 3
_DEFINITION = re.compile(r"\s*(?:async )?def (test\w*)")
_IDENTIFIER = re.compile(r"[A-Za-z_]\w{2,}")
_PART = re.compile(r"[A-Z]?[a-z]{3,}|[A-Z]{3,}(?![a-z])")
_ENDING = re.compile(r"(?<=...)(?:ing|ed|es|e|s)$")


def file_of(test: Test) -> str:
    return test.partition("::")[0]


@cache
def _words_of(identifier: str) -> frozenset[str]:
    return frozenset(
        [identifier.lower(), *(_ENDING.sub("", each.lower()) for each in _PART.findall(identifier))]
    )


def _words(lines: Iterable[str]) -> set[str]:
    return {word for each in set(_IDENTIFIER.findall("\n".join(lines))) for word in _words_of(each)}


def _tests_in(lines: list[str]) -> Iterator[tuple[str, range]]:
    """Yield the name and the line indexes of each test function, with its decorators."""
    name, first = "", 0
    for index, line in enumerate([*lines, "", "", "end"]):
        definition = _DEFINITION.match(line)
        is_new_block = line and index > 1 and not any(lines[index - 2 : index])
        if is_new_block or (definition and name):
            if name:
                yield name, range(first, min(index, len(lines)))
            name, first = "", index
        if definition:
            name = definition[1]


class Ranking:
    """An index of the tests."""

    def __init__(
        self,
        sources: Mapping[Path, bytes],
        test_files: Sequence[Path],
        changed: Lines,
        commits: Mapping[str, Sequence[str]],
        authoring_commits: Callable[[Path], Sequence[str]],
    ) -> None:
        self._sources, self._commits = sources, commits
        self._authoring_commits = cache(authoring_commits)
        self._texts = {str(path): sources[path].decode(errors="replace") for path in test_files}
        self._changed_files = {str(path) for path in test_files if path in changed}
        self._tests_with: dict[str, list[Test]] = defaultdict(list)
        self._sizes: dict[Test, int] = {}
        self._changed: set[Test] = set()
        self._closeness: dict[Path, dict[str, float]] = {}
        for file, text in self._texts.items():
            lines = text.split("\n")
            self._sizes[f"{file}::"] = 0
            for name, indexes in _tests_in(lines):
                test, words = f"{file}::{name}", _words([file, *(lines[each] for each in indexes)])
                self._sizes[test] = len(words)
                for word in words:
                    self._tests_with[word].append(test)
                if any(each + 1 in changed.get(Path(file), ()) for each in indexes):
                    self._changed.add(test)

    def scores(self, mutant: Mutant) -> dict[Test, float]:
        """Return the scores of the tests in the most promising files, and of changed tests. The highest score is 1."""
        if mutant.path not in self._closeness:
            self._closeness[mutant.path] = self._files_close_to(mutant.path)
        written_with, similarity = self._written_with(mutant), self._similarity(mutant)
        closeness = {
            file: each + written_with.get(file, 0) for file, each in self._closeness[mutant.path].items()
        }
        scores = {
            test: closeness[file_of(test)]
            * (0.1 + similarity.get(test, 0))
            * (2 if test in self._changed else 1)
            for test in self._sizes
        }
        ranked = sorted(scores, key=scores.__getitem__, reverse=True)
        files = list(dict.fromkeys(map(file_of, ranked)))[:FILES_MAX]
        best = {test: scores[test] / scores[ranked[0]] for test in ranked if file_of(test) in files}
        for test in self._changed if len(self._changed) <= CHANGED_TESTS_MAX else ():
            best[test] = max(best.get(test, 0), 1 / math.sqrt(len(self._changed)))
        return best

    def _written_with(self, mutant: Mutant) -> dict[str, float]:
        """Return a score for the test files of the commits that wrote the mutant's function and the lines around it."""
        authors = self._authoring_commits(mutant.path)
        ids = [
            *set(authors[_indexes(mutant.function_lines, 0)]),
            *set(authors[_indexes(mutant.lines, NEAR_LINES)]),
        ]
        return self._committed_in(self._commits.get(id, ()) for id in ids)

    def _similarity(self, mutant: Mutant) -> dict[Test, float]:
        lines = self._sources[mutant.path].decode(errors="replace").split("\n")
        own = lines[_indexes(mutant.lines, NEAR_LINES)]
        weights = Counter(_words(lines[_indexes(mutant.function_lines, 0)]))
        for words in _words(own), _words([mutant.code]), _words([str(mutant.path), mutant.function]):
            weights.update(words)
        sums: dict[Test, float] = defaultdict(float)
        for word, weight in weights.items():
            tests = self._tests_with.get(word, ())
            rarity = math.log(len(self._sizes) / (len(tests) or 1)) ** 2
            for test in tests:
                sums[test] += weight * rarity
        # A long test shares more words by chance.
        return _scaled({test: total / math.sqrt(self._sizes[test] + 30) for test, total in sums.items()})

    def _committed_in(self, commits: Iterable[Sequence[str]]) -> dict[str, float]:
        """Return a score for the test files of these commits. A large commit says little about each file."""
        sums: dict[str, float] = defaultdict(float)
        for commit in commits:
            for name in self._texts.keys() & commit:
                sums[name] += 1 / len(commit)
        return {name: math.sqrt(value) for name, value in _scaled(sums).items()}

    def _files_close_to(self, path: Path) -> dict[str, float]:
        together = self._committed_in(each for each in self._commits.values() if str(path) in each)
        package, folders = ".".join(path.parent.parts), set(path.parent.parts[1:])
        imports = re.compile(rf"from {package}(?:\.{path.stem} import| import (?:\([^)]*|.*)\b{path.stem}\b)")
        return {
            file: 0.1
            + together.get(file, 0)
            + (Path(file).stem == f"test_{path.stem}")
            + 0.5 * bool(imports.search(text))
            + 0.4 * len(folders.intersection(file.split("/"))) / (len(folders) or 1)
            + (file in self._changed_files) / math.sqrt(len(self._changed_files) or 1)
            for file, text in self._texts.items()
        }


def _indexes(lines: range, margin: int) -> slice:
    return slice(max(lines.start - 1 - margin, 0), lines.stop - 1 + margin)


def _scaled(values: Mapping[str, float]) -> dict[str, float]:
    highest = max(values.values(), default=0) or 1
    return {key: value / highest for key, value in values.items()}

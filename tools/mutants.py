"""Mutation testing: delete or invert one statement at a time, and list the changes that no test notices.

    python -m tools.mutants kbroker/storage/flushing --count 50 -- tests/storage -m "not long"

With `--kinds weakened`, it disables one part of a condition instead. That finds the guards that matter only in a
combination of circumstances that no test has.

The arguments behind `--` go to pytest. A first run finds the tests that reach each statement. Each mutant then meets only
these, quickest first, in a forked process. No file is changed, so a broker in a child process runs without the mutation.
"""

# ruff: noqa: T201, TID251 -- a command line

from __future__ import annotations

import argparse
import ast
import builtins
import gc
import math
import multiprocessing
import os
import random
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

DELETABLE = (ast.Assign, ast.AugAssign, ast.Expr, ast.Raise, ast.Delete, ast.Break, ast.Continue)
CONDITIONAL = (ast.If, ast.While)
EDITABLE = (*DELETABLE, *CONDITIONAL, ast.AnnAssign, ast.For, ast.Return)
KINDS = ("deleted", "inverted", "weakened")
# A test hangs if it takes this many times as long as without the mutation, and these seconds more.
HANG_TIMES = 10
HANG_SECONDS = 10
# The limit for one test of the first run.
TEST_SECONDS_MAX = 600
PROBE = "statement_reached"

Edit = Callable[[ast.stmt], list[ast.stmt]]


@dataclass(frozen=True, order=True)
class Mutant:
    """A statement that is deleted, or a condition that is inverted or weakened."""

    path: Path
    line: int
    change: str
    part: int | None = None  # for a weakened condition, the index in `_parts_of` its statement

    def __str__(self) -> str:
        return f"{self.path}:{self.line}: {self.change}"


@dataclass(frozen=True)
class Outcome:
    """The result of one test, and the numbers of the mutants whose statements it has reached."""

    passed: bool
    seconds: float
    reached: frozenset[int]


def mutants_of(path: Path) -> set[Mutant]:
    """Return the mutants of a file's functions. Constructors are left out: every test notices a missing field."""
    found = set()
    for function in ast.walk(ast.parse(path.read_text())):
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef) or function.name == "__init__":
            continue
        for node in ast.walk(function):
            if isinstance(node, EDITABLE):
                for index, (part, value) in enumerate(_parts_of(node)):
                    change = f"weakened `{ast.unparse(part)}` to {value}"
                    found.add(Mutant(path, node.lineno, change, index))
            if isinstance(node, CONDITIONAL):
                found.add(Mutant(path, node.lineno, f"inverted `{ast.unparse(node.test)}`"))
            elif isinstance(node, DELETABLE) and not _is_text(node):
                found.add(Mutant(path, node.lineno, f"deleted `{ast.unparse(node)}`"))
    return found


def _is_text(node: ast.stmt) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)


def _parts_of(node: ast.AST) -> Iterator[tuple[ast.expr, bool]]:
    """Yield the conditions, operands and filters in a statement, each with the value that disables it."""
    if isinstance(node, ast.If | ast.IfExp):
        yield node.test, True
    elif isinstance(node, ast.comprehension):
        yield from ((each, True) for each in node.ifs)
    elif isinstance(node, ast.BoolOp) and not isinstance(
        node.values[-1], ast.Constant
    ):  # not a default value
        yield from ((each, isinstance(node.op, ast.And)) for each in node.values)
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.stmt):
            yield from _parts_of(child)


class _Weakener(ast.NodeTransformer):
    def __init__(self, part: ast.expr, value: bool) -> None:
        self._part, self._value = part, value

    def visit(self, node: ast.AST) -> Any:
        if node is not self._part:
            return self.generic_visit(node)
        # The part stays in the code, so that the function keeps its free variables.
        return ast.BoolOp(ast.Or() if self._value else ast.And(), [ast.Constant(self._value), self._part])


def _mutate(part: int | None, node: ast.stmt) -> list[ast.stmt]:
    if part is not None:
        return [_Weakener(*list(_parts_of(node))[part]).visit(node)]
    if isinstance(node, CONDITIONAL):
        node.test = ast.UnaryOp(ast.Not(), node.test)
        return [node]
    return [ast.If(ast.Constant(False), [node], [])]  # its names stay local, and a generator stays one


def _probe(numbers: list[int], node: ast.stmt) -> list[ast.stmt]:
    calls = (ast.Call(ast.Name(PROBE, ast.Load()), [ast.Constant(number)], []) for number in numbers)
    return [*map(ast.Expr, calls), node]


class _Editor(ast.NodeTransformer):
    def __init__(self, edits: dict[int, Edit]) -> None:
        self._edits = edits

    def visit(self, node: ast.AST) -> Any:
        self.generic_visit(node)
        if isinstance(node, EDITABLE) and node.lineno in self._edits:
            return self._edits[node.lineno](node)
        return node


def _codes(code: CodeType) -> Iterator[CodeType]:
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield each
            yield from _codes(each)


def _apply(path: Path, functions: list[FunctionType], edits: dict[int, Edit]) -> None:
    """Give a file's functions the code that results from the edits, which are keyed by line."""
    tree = ast.fix_missing_locations(_Editor(edits).visit(ast.parse(path.read_text())))
    module = compile(tree, str(path.resolve()), "exec", dont_inherit=True)
    codes = {(code.co_qualname, code.co_firstlineno): code for code in _codes(module)}
    for function in functions:
        function.__code__ = codes[function.__code__.co_qualname, function.__code__.co_firstlineno]


def _functions_of(path: Path) -> list[FunctionType]:
    name = import_module(".".join(path.with_suffix("").parts)).__file__
    return [
        each for each in gc.get_objects() if type(each) is FunctionType and each.__code__.co_filename == name
    ]


class MutationRun:
    """The pytest plugin that runs the collected tests against each mutant."""

    def __init__(self, mutants: list[Mutant], seconds_max: float) -> None:
        self._mutants = mutants
        self._seconds_max = seconds_max
        self._functions: dict[Path, list[FunctionType]] = {}
        self.survivors = 0

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        """Take the place of pytest's own loop."""
        if session.testsfailed or not session.items:
            pytest.exit("the tests could not be collected", 2)
        gc.unfreeze()  # a conftest may have frozen the functions, which hides them from the search
        self._functions = {path: _functions_of(path) for path in {mutant.path for mutant in self._mutants}}
        gc.freeze()
        probes: dict[Path, dict[int, Edit]] = {path: {} for path in self._functions}
        numbers: dict[tuple[Path, int], list[int]] = {}
        for number, mutant in enumerate(self._mutants):
            numbers.setdefault((mutant.path, mutant.line), []).append(number)
        for (path, line), some in numbers.items():
            probes[path][line] = partial(_probe, some)
        first = self._run(probes, dict.fromkeys(session.items, TEST_SECONDS_MAX))
        for test, outcome in first.items():
            if not outcome.passed:
                pytest.exit(f"{test.nodeid} fails without a mutation: mend or deselect it", 2)
        quickest = sorted(first, key=lambda test: first[test].seconds)
        for number, mutant in enumerate(self._mutants):
            self._try(
                mutant, {test: first[test].seconds for test in quickest if number in first[test].reached}
            )
        print(f"{self.survivors} of {len(self._mutants)} mutants survived")
        return True

    def _try(self, mutant: Mutant, reaching: dict[pytest.Item, float]) -> None:
        limits, left = {}, self._seconds_max
        for test, seconds in reaching.items():
            if left > 0:
                limits[test] = HANG_TIMES * seconds + HANG_SECONDS
                left -= seconds
        edits: dict[int, Edit] = {mutant.line: partial(_mutate, mutant.part)}
        if all(each.passed for each in self._run({mutant.path: edits}, limits).values()):
            self.survivors += 1
            print(f"{mutant} passes {len(limits)} of the {len(reaching)} tests that reach it", flush=True)

    def _run(
        self, edits: dict[Path, dict[int, Edit]], limits: dict[pytest.Item, float]
    ) -> dict[pytest.Item, Outcome]:
        """Run tests on the edited code in a forked process, until one fails or exceeds its limit in seconds."""
        receiver, sender = multiprocessing.Pipe(duplex=False)
        child = multiprocessing.get_context("fork").Process(
            target=self._run_here, args=(edits, list(limits), sender.send)
        )
        child.start()
        sender.close()
        outcomes = {}
        try:
            for test, limit in limits.items():
                outcomes[test] = Outcome(False, limit, frozenset())
                if receiver.poll(limit):
                    with suppress(EOFError):  # the process has crashed
                        outcomes[test] = receiver.recv()
                else:
                    places = [f"{path}:{line}" for path, lines in edits.items() for line in lines]
                    print(f"counted as a failure: {test.nodeid} hangs with a change of {places[0]}")
                if not outcomes[test].passed:
                    break
        finally:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(child.pid, signal.SIGKILL)  # with the brokers of its fixtures
            child.kill()
            child.join()
        return outcomes

    def _run_here(
        self, edits: dict[Path, dict[int, Edit]], tests: list[pytest.Item], report: Callable[[Outcome], None]
    ) -> None:
        os.setsid()
        reached: set[int] = set()
        setattr(builtins, PROBE, reached.add)
        for path, lines in edits.items():
            _apply(path, self._functions[path], lines)
        for test, following in zip(tests, [*tests[1:], None], strict=False):
            reached.clear()
            began = time.monotonic()
            failed = any(each.failed for each in runtestprotocol(test, log=False, nextitem=following))
            report(Outcome(not failed, time.monotonic() - began, frozenset(reached)))


def _chosen(places: list[str]) -> list[Mutant]:
    found = set()
    for place in places:
        name, _, line = place.partition(":")
        for path in Path(name).rglob("*.py") if Path(name).is_dir() else [Path(name)]:
            found |= {mutant for mutant in mutants_of(path) if line in ("", str(mutant.line))}
    return sorted(found)


def main(arguments: list[str]) -> int:
    """Run the command. Its status is 1 if a mutant has survived."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("places", nargs="+", help="folders, files or FILE:LINE, relative to the clone")
    parser.add_argument("--count", type=int, default=sys.maxsize, help="try a random sample of this size")
    parser.add_argument("--seed", type=int, default=0, help="of the sample")
    parser.add_argument("--seconds", type=float, default=math.inf, help="of tests for each mutant, at most")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS[:2], help="the changes to try")
    split = arguments.index("--") if "--" in arguments else len(arguments)
    options = parser.parse_args(arguments[:split])
    try:
        mutants = [each for each in _chosen(options.places) if each.change.startswith(tuple(options.kinds))]
    except OSError as error:
        parser.error(str(error))
    if not mutants:
        parser.error("no function has a statement to change there")
    sample = random.Random(options.seed).sample(mutants, min(options.count, len(mutants)))
    run = MutationRun(sorted(sample), options.seconds)
    return pytest.main(["-qq", "--tb=line", *arguments[split + 1 :]], [run]) or min(run.survivors, 1)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

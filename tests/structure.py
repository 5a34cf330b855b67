"""Read the structure of the sources: circles of imports, fields that others write, docstrings that name no subject.

python -m tests.structure            every finding with its file and line
"""

from __future__ import annotations

import ast
import gc
import re
from collections import defaultdict
from collections.abc import Container, Iterator
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SOURCE = ROOT / "kbroker"

# Folders whose state must have one owner each.
OWNED = ("storage", "server", "groups", "net", "replication", "coordination", "transactions", "share")

MESSAGES = "kbroker.protocol.messages"
# Variables that hold a message outside the handlers.
MESSAGE_NAMES = ("response", "data")

# A docstring begins with a verb or with the thing itself.
NO_SUBJECT = frozenset(
    "It,Its,They,Their,Who,Whoever,Whom,Whose,What,Whatever,Where,Wherever,How,Nobody".split(",")  # noqa: SIM905
)


@cache
def parsed(path: Path) -> ast.Module:
    tree = ast.parse(path.read_text())
    gc.freeze()  # millions of nodes stay in the cache, and would slow every later collection
    return tree


@cache
def nodes_of(path: Path) -> list[ast.AST]:
    return list(ast.walk(parsed(path)))


def module_of(path: Path) -> str:
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def imports_of(path: Path, modules: Container[str]) -> Iterator[str]:
    """Yield the modules that a file imports anywhere in it. `from package import module` needs only the module."""
    for node in nodes_of(path):
        if isinstance(node, ast.Import):
            yield from (name.name for name in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            for name in node.names:
                member = f"{node.module}.{name.name}"
                yield member if member in modules else node.module


def imports_between_tests() -> set[str]:
    """Return a line `IMPORTER IMPORTED` for each test module that a file of the tests imports."""
    imports = re.compile(r"^ *(?:from (tests\S*) import (\(.*?\)|[^\n]*)|import (tests\S*))", re.M | re.S)
    found = set()
    for path in (ROOT / "tests").rglob("*.py"):
        for package, names, module in imports.findall(path.read_text()):
            for each in [module, package, *(f"{package}.{name}" for name in re.findall(r"\w+", names))]:
                if ".test_" in each and (ROOT / f"{each.replace('.', '/')}.py").exists():
                    found.add(f"{module_of(path)} {each}")
    return found


def circles() -> list[set[str]]:
    """Return the groups of modules that import each other in a circle."""
    files = {module_of(path): path for path in sorted(SOURCE.rglob("*.py"))}
    graph = {
        name: {each for each in imports_of(path, files) if each in files and each != name}
        for name, path in files.items()
    }
    reached = {name: _reach(graph, name) for name in graph}
    found: list[set[str]] = []
    for name in graph:
        circle = {other for other in reached[name] if name in reached[other]}
        if circle and circle not in found:
            found.append(circle)
    return found


def _reach(graph: dict[str, set[str]], start: str) -> set[str]:
    seen: set[str] = set()
    to_see = list(graph[start])
    while to_see:
        name = to_see.pop()
        if name not in seen:
            seen.add(name)
            to_see += graph[name]
    return seen


@cache
def owners() -> dict[str, set[str]]:
    """Return the modules whose classes set a field on themselves, for each field's name."""
    found: dict[str, set[str]] = defaultdict(set)
    for path in SOURCE.rglob("*.py"):
        for node in nodes_of(path):
            if not isinstance(node, ast.ClassDef):
                continue
            for each in ast.walk(node):
                for target in _targets(each):
                    if isinstance(target.value, ast.Name) and target.value.id == "self":
                        found[target.attr].add(module_of(path))
                if isinstance(each, ast.AnnAssign) and isinstance(each.target, ast.Name):
                    found[each.target.id].add(module_of(path))
    return found


def _targets(node: ast.AST) -> Iterator[ast.Attribute]:
    if isinstance(node, ast.Assign):
        targets = list(node.targets)
    elif isinstance(node, ast.AugAssign | ast.AnnAssign):
        targets = [node.target]
    else:
        return
    while targets:
        target = targets.pop()
        if isinstance(target, ast.Tuple | ast.List):
            targets = [*targets, *target.elts]
        elif isinstance(target, ast.Attribute):
            yield target


def foreign_fields(folder: str) -> list[str]:
    """Return each place below `folder` that assigns a field of an object whose class stands in another module.

    Messages of the protocol are left out: a handler fills its response.
    """
    found = []
    for path in sorted((SOURCE / folder).rglob("*.py")):
        for node in nodes_of(path):
            for target in _targets(node):
                if isinstance(target.value, ast.Name) and target.value.id in ("self", "cls"):
                    continue
                declared = owners().get(target.attr, set())
                fills_message = path.parent.name == "handlers" or ast.unparse(target.value) in MESSAGE_NAMES
                if module_of(path) in declared or (
                    fills_message and any(name.startswith(MESSAGES) for name in declared)
                ):
                    continue
                if declared:
                    found.append(f"{path.relative_to(ROOT)}:{node.lineno} {ast.unparse(target)}")
    return found


def reaches_into_logs(tree: ast.AST) -> list[str]:
    """Return each use of a log's `writer` or `context`. A log is known by its name, such as `plog` or `self._log`."""
    return [
        f"{node.lineno} {ast.unparse(node)}"
        for node in ast.walk(tree)
        if isinstance(node, ast.Attribute)
        and node.attr in ("writer", "context")
        and re.search(r"log$|logs\[.*]$", ast.unparse(node.value))
    ]


def unclear_docstrings() -> list[str]:
    """Return each docstring whose first words name neither an action nor a thing."""
    found = []
    for path in sorted(SOURCE.rglob("*.py")):
        for node in nodes_of(path):
            if not isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
                continue
            words = (ast.get_docstring(node) or "").split()
            if words and (words[0].strip(",.:;") in NO_SUBJECT or words[:2] == ["The", "same"]):
                found.append(f"{path.relative_to(ROOT)}:{getattr(node, 'lineno', 1)} {' '.join(words[:9])}")
    return found


def effects_in_slice_bounds(tree: ast.AST) -> list[str]:
    """Return the slices with a bound that must not be evaluated twice: it waits, assigns, or calls more than a built-in."""

    def has_effect(node: ast.AST) -> bool:
        if isinstance(node, ast.Call):
            return ast.unparse(node.func) not in ("len", "min", "max", "str")
        return isinstance(node, ast.Yield | ast.YieldFrom | ast.Await | ast.NamedExpr)

    return [
        f"{node.lineno} {ast.unparse(node)}"
        for node in ast.walk(tree)
        if isinstance(node, ast.Slice) and any(map(has_effect, ast.walk(node)))
    ]


def main() -> None:
    for circle in circles():
        print(f"circle: {', '.join(sorted(circle))}")
    for folder in OWNED:
        print(*foreign_fields(folder), sep="\n")
    print(*unclear_docstrings(), sep="\n")


if __name__ == "__main__":
    main()

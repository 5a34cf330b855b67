"""Finds the mutants in a file's functions, and rewrites the file so that a switch turns each of them on.

A mutant is one of three changes:

- A statement is deleted.
- A condition is weakened: the whole condition, or one operand of `and` or `or`, is always true or always false.
- `continue` becomes `break`, which only a test with a second item notices.

Changes that any test would notice are omitted, such as deleting the only assignment of a variable.
"""

from __future__ import annotations

import ast
import zlib
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

FUNCTIONS = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda
DELETABLE = ast.Assign | ast.AugAssign | ast.Expr | ast.Raise | ast.Delete | ast.Break | ast.Continue
LITERALS = ast.Constant | ast.JoinedStr | ast.List | ast.Tuple | ast.Dict
DELETED, STOPPED, TRUE, FALSE = "deleted", "changed to `break`", "always true", "always false"
SHOWN_CHARACTERS_MAX = 100
PRELUDE = """\
import sys as _mutant_sys
if {folder!r} not in _mutant_sys.path:
    _mutant_sys.path.append({folder!r})
from {module} import applies as _mutant_applies, value_of as _mutant_value_of
"""


@dataclass(frozen=True, order=True)
class Mutant:
    """One change of a statement or an expression."""

    path: Path
    span: tuple[int, int, int, int]  # the first line and column, and the last line and column
    change: str
    code: str = field(compare=False)
    function: str = field(compare=False)  # the qualified name
    function_lines: range = field(compare=False)
    lines: range = field(compare=False)  # the lines that it tests

    def __str__(self) -> str:
        cut = "..." if len(self.code) > SHOWN_CHARACTERS_MAX else ""
        return f"{self.path}:{self.span[0]}: {self.change}: `{self.code[:SHOWN_CHARACTERS_MAX]}{cut}`"


def _span(node: Any) -> tuple[int, int, int, int]:
    return node.lineno, node.col_offset, node.end_lineno, node.end_col_offset


def _is_text(node: ast.AST) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)


def mutants_of(path: Path, tree: ast.Module) -> list[Mutant]:
    """Return the mutants of a file's functions. Other code runs at import, before a mutant is switched on."""
    return sorted(
        {
            Mutant(path, _span(node), change, ast.unparse(node), name, _lines_of(function), lines)
            for name, function in _functions(tree, "")
            for node, change, lines in _changes_in(function)
        }
    )


def code_lines(tree: ast.Module) -> tuple[set[int], set[int]]:
    """Return the lines of the simple statements inside of functions, and of those outside. Imports are omitted."""
    inside = {line for _, function in _functions(tree, "") for line in _lines_of(function)}
    kinds = DELETABLE | ast.AnnAssign | ast.Return
    statements = (node for node in ast.walk(tree) if isinstance(node, kinds) and not _is_text(node))
    lines = {line for node in statements for line in _lines_of(node)}
    return lines & inside, lines - inside


def _lines_of(node: Any) -> range:
    return range(node.lineno, node.end_lineno + 1)


def _functions(node: ast.AST, prefix: str) -> Iterator[tuple[str, Any]]:
    """Yield the outermost functions with their qualified names."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, FUNCTIONS):
            yield prefix + getattr(child, "name", "<lambda>"), child
        else:
            yield from _functions(
                child, f"{prefix}{child.name}." if isinstance(child, ast.ClassDef) else prefix
            )


def _walk(node: ast.AST) -> Iterator[ast.AST]:
    """Yield a node and its descendants, except for assertions, whose conditions no test can make false."""
    if not isinstance(node, ast.Assert):
        yield node
        for child in ast.iter_child_nodes(node):
            yield from _walk(child)


def _changes_in(function: Any) -> Iterator[tuple[ast.AST, str, range]]:
    nodes = list(_walk(function))
    bindings = Counter(each.arg for each in nodes if isinstance(each, ast.arg))
    bindings.update(each.id for each in nodes if isinstance(each, ast.Name) and type(each.ctx) is ast.Store)
    bindings.update(name for each in nodes if isinstance(each, ast.Global) for name in each.names)
    # Deleting the only statement of an `if` would repeat the mutant whose condition is always false, so that mutant
    # stands for both.
    guards = [each for each in nodes if isinstance(each, ast.If) and len(each.body + each.orelse) == 1]
    guards = [each for each in guards if isinstance(each.body[0], DELETABLE | ast.Return)]
    guarded = {each.body[0] for each in guards}
    guard_lines = {part: _lines_of(each) for each in guards for part in [each.test, *_operands(each.test)]}
    for node in nodes:
        for condition, change in _conditions_of(node):
            if not isinstance(condition, LITERALS):  # `while True`, or a default value after `or`
                lines = guard_lines.get(condition) if change == FALSE else None
                yield condition, change, lines or _lines_of(condition)
        if isinstance(node, ast.Continue):
            yield node, STOPPED, _lines_of(node)
        is_declaration = isinstance(node, ast.Assign) and _declares(node, function, bindings)
        if isinstance(node, DELETABLE) and not (_is_text(node) or is_declaration or node in guarded):
            yield node, DELETED, _lines_of(node)


def _operands(condition: ast.expr) -> list[ast.expr]:
    return condition.values if isinstance(condition, ast.BoolOp) else []


def _declares(node: ast.Assign, function: Any, bindings: Counter[str]) -> bool:
    """Tell whether an assignment creates a variable or an attribute, so that its next use would fail without it."""
    targets = [each for target in node.targets for each in getattr(target, "elts", [target])]
    if function.name == "__init__" and any(isinstance(each, ast.Attribute) for each in targets):
        return True
    return any(isinstance(each, ast.Name) and bindings[each.id] == 1 for each in targets)


def _conditions_of(node: ast.AST) -> Iterator[tuple[ast.expr, str]]:
    if isinstance(node, ast.BoolOp):
        yield from ((each, TRUE if isinstance(node.op, ast.And) else FALSE) for each in node.values)
    elif isinstance(node, ast.While):
        yield node.test, FALSE
    elif isinstance(node, ast.If | ast.IfExp):
        yield from _both_ways(node.test)
    elif isinstance(node, ast.match_case) and node.guard is not None:
        yield from _both_ways(node.guard)
    elif isinstance(node, ast.comprehension):
        yield from ((each, TRUE) for each in node.ifs)


def _both_ways(condition: ast.expr) -> Iterator[tuple[ast.expr, str]]:
    """Yield the changes of a whole condition. The mutants of their operands cover one way of `and` and of `or`."""
    operator = condition.op if isinstance(condition, ast.BoolOp) else None
    if not isinstance(operator, ast.And):
        yield condition, TRUE
    if not isinstance(operator, ast.Or):
        yield condition, FALSE


class _Switches(ast.NodeTransformer):
    def __init__(self, numbers: Mapping[Mutant, int]) -> None:
        self._numbers = {(mutant.span, mutant.change): number for mutant, number in numbers.items()}

    def visit(self, node: ast.AST) -> Any:
        self.generic_visit(node)
        if not isinstance(node, ast.stmt | ast.expr):
            return node
        # A call and the statement that consists of it have the same span, so the change tells them apart.
        changes = (DELETED, STOPPED) if isinstance(node, ast.stmt) else (TRUE, FALSE)
        result: Any = node
        for change in changes:
            if (number := self._numbers.get((_span(node), change))) is not None:
                result = _behind_switch(result, change, ast.Constant(number))
        return result


def _behind_switch(node: Any, change: str, number: ast.Constant) -> ast.AST:
    if change in (TRUE, FALSE):
        return ast.Call(ast.Name("_mutant_value_of"), [number, node, ast.Constant(change == TRUE)], [])
    applies = ast.Call(ast.Name("_mutant_applies"), [number], [])
    return ast.If(applies, [ast.Break() if change == STOPPED else ast.Pass()], [node])


def switch_module(folder: Path) -> str:
    """Return the name of `switch.py` in a workspace. The names differ, so that this tool can test its own code."""
    return f"mutant_switch_{zlib.crc32(bytes(folder))}"


def with_switches(source: bytes, numbers: Mapping[Mutant, int], folder: Path) -> str:
    """Return a file's source with a switch for each of its mutants. `folder` is the workspace."""
    tree = _Switches(numbers).visit(ast.parse(source))
    first = next(
        index
        for index, node in enumerate(tree.body)
        if not _is_text(node) and getattr(node, "module", None) != "__future__"
    )
    tree.body[first:first] = ast.parse(PRELUDE.format(folder=str(folder), module=switch_module(folder))).body
    return ast.unparse(tree)

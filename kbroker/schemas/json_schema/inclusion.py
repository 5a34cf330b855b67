"""Check that a reader schema accepts every value that a writer schema accepts.

If this cannot be proved, the check fails.

A lenient comparison assumes that an object has only the properties that both schemas list.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from itertools import islice, starmap

from kbroker.schemas.comparison import Comparison, Reasons, below
from kbroker.schemas.errors import SchemaTooLarge
from kbroker.schemas.json_schema import patterns, scalars
from kbroker.schemas.json_schema.nodes import ANYTHING, OF_KIND, Node, node_of
from kbroker.schemas.json_schema.writer import Writer, with_parts
from kbroker.schemas.json_text import shown
from kbroker.schemas.limits import BRANCH_SEARCH_STEPS_MAX
from kbroker.schemas.model import Incompatibility

Found = Iterator[Incompatibility]


def compare(reader: Node, writer: Node, *, is_lenient: bool = False) -> Reasons:
    return _Inclusion(is_lenient).between(reader, writer, "#")


class _Inclusion:
    def __init__(self, is_lenient: bool) -> None:
        self._is_lenient = is_lenient
        self._comparison = Comparison()
        self._steps = self._comparison.steps
        self._last_branch: dict[Node, int] = {}
        # For each union, maps a feature from `_marks_of` to the index of the branch that has it, or to None if several
        # do.
        self._marked_branches: dict[Node, dict[Hashable, int | None]] = {}
        self._steps_in_vain = 0

    def between(self, reader: Node, writer: Node, path: str) -> Reasons:
        return self._reasons(reader, Writer(with_parts([writer], self._steps), self._steps), path)

    def _reasons(self, reader: Node | None, writer: Writer, path: str) -> Reasons:
        reasons: Reasons = []
        for part in with_parts([reader], self._steps) if writer.kinds else ():
            reasons += self._judge(part, writer, path)
        return reasons

    def _judge(self, reader: Node, writer: Writer, path: str) -> Reasons:
        # A comparison visits every node of the writer, so the nodes count towards the step limit.
        self._steps.take(len(writer.nodes) // 8)
        return self._comparison.judge(
            (reader, writer.nodes, self._is_lenient), lambda: self._by_cases(reader, writer, path)
        )

    def _by_cases(self, reader: Node, writer: Writer, path: str) -> Reasons:
        """Compare the writer with the reader node's own constraints, ignoring the node's `parts`.

        A writer that has a union is compared branch by branch. Any other writer that fails as a whole is split by
        `_cases`, and passes if every case does.
        """
        if not writer.kinds:
            return []
        unions = [each.branches for each in writer.nodes if each.branches is not None]
        reasons: Reasons = []
        for branches in unions:
            found = self._for_all(reader, (writer.narrowed(each) for each in branches), path)
            if not found:
                return []
            reasons = reasons or found
        if unions:
            return reasons
        reasons = (
            self._union(reader, writer, path)
            if reader.branches is not None
            else list(self._own(reader, writer, path))
        )
        if reasons and (cases := _cases(reader, writer)):
            found = self._for_all(reader, (writer.narrowed(each) for each in cases), path)
            return found if reader.branches is not None or not found else reasons
        return reasons

    def _for_all(self, reader: Node, cases: Iterable[Writer], path: str) -> Reasons:
        for case in cases:
            if reasons := self._judge(reader, case, path):
                return reasons
        return []

    def _union(self, reader: Node, writer: Writer, path: str) -> Reasons:
        """Return an empty list if a branch of the reader's union accepts all the writer's values.

        Otherwise return the errors of the only branch with a matching type, or SUM_TYPE_NARROWED if there is not
        exactly one.
        """
        branches = reader.branches or []
        start = self._likely_branch(reader, writer)
        close = []
        for offset in range(len(branches)):
            self._steps.take()
            index = (start + offset) % len(branches)
            taken, in_vain = self._steps.taken, self._steps_in_vain
            reasons = self._reasons(branches[index], writer, path)
            if not reasons:
                self._last_branch[reader] = index
                return []
            if offset:
                self._count_in_vain(in_vain + self._steps.taken - taken)
            if not any(each.kind == "TYPE_NARROWED" and each.path == path for each in reasons):
                close.append(reasons)
        if len(close) == 1:
            return close[0]
        reason = f"no branch of the reader's anyOf or oneOf accepts the writer's {scalars.described(writer)}"
        return [Incompatibility("SUM_TYPE_NARROWED", path, reason), *min(close, key=len, default=[])]

    def _likely_branch(self, reader: Node, writer: Writer) -> int:
        """Return the index of the reader's branch to try first.

        That is a branch that uniquely shares a feature with the writer, or else the branch that matched last.
        """
        if reader not in self._marked_branches:
            marked = self._marked_branches[reader] = {}
            for index, branch in enumerate(reader.branches or ()):
                for mark in self._marks_of(with_parts([branch], self._steps)):
                    marked[mark] = index if marked.get(mark, index) == index else None
        found = map(self._marked_branches[reader].get, self._marks_of(writer.plain))
        return next((index for index in found if index is not None), self._last_branch.get(reader, 0))

    def _marks_of(self, nodes: Iterable[Node]) -> Iterator[Hashable]:
        """Yield features that may identify a union branch, such as a property's const value, the most reliable first."""
        for node in nodes:
            self._steps.take(1 + len(node.properties) // 4)
            yield from (
                (name, next(iter(each.values))) for name, each in node.properties.items() if each.values
            )
            yield from islice(node.values or (), 1)
            yield frozenset(node.properties), node.kinds, node.pattern, *node.lower.values()

    def _count_in_vain(self, steps: int) -> None:
        self._steps_in_vain = steps
        if steps > BRANCH_SEARCH_STEPS_MAX:
            raise SchemaTooLarge(
                "the search for matching branches of anyOf and oneOf needs more than "
                f"{BRANCH_SEARCH_STEPS_MAX:,} steps. Keep the branches in the same order, or give each "
                "branch a property with a const"
            )

    def _own(self, reader: Node, writer: Writer, path: str) -> Found:
        # These weights make a step take about as long as a step of an Avro comparison.
        self._steps.take(8 + 2 * len(writer.nodes) + len(writer.values or ()) // 20)
        for kind, reason in scalars.reasons(reader, writer):
            yield Incompatibility(kind, path, reason)
        if "array" in writer.kinds & reader.kinds:
            yield from self._array(reader, writer, path)
        if "object" in writer.kinds & reader.kinds:
            yield from self._properties(reader, writer, path)
            yield from self._presence(reader, writer, path)
        if reader.negated and not self._excludes(reader.negated, writer):
            yield Incompatibility(
                "NOT_TYPE_EXTENDED", path, 'the reader\'s "not" excludes values that the writer allows'
            )
        if reader.condition:
            yield from self._condition(reader.condition, writer, path)

    def _array(self, reader: Node, writer: Writer, path: str) -> Found:
        listed = max(len(each.prefix) for each in (reader, *writer.plain))
        counts = [each.upper["array"].value for each in writer.plain if "array" in each.upper]
        for index in range(int(min([listed + 1, *counts]))):
            item = reader.prefix[index] if index < len(reader.prefix) else reader.items
            written = writer.item(index)
            if not written.kinds:
                break  # the writer allows no item at this index, so its arrays cannot be longer
            yield from self._reasons(
                item, written, below(path, f"/items/{index}" if index < listed else "/items")
            )
        if reader.contains and not any(
            self._contains_enough(reader, each) for each in (ANYTHING, *writer.plain)
        ):
            yield Incompatibility(
                "CONTAINS_NARROWED", path, "the writer's arrays may not satisfy the reader's \"contains\""
            )

    def _contains_enough(self, reader: Node, written: Node) -> bool:
        assert reader.contains is not None
        if reader.contains_min == 0 and reader.contains_max is None:
            return True
        if not written.contains or written.contains_min < reader.contains_min:
            return False
        if reader.contains_max is None:
            return not self.between(reader.contains, written.contains, "")
        is_bounded = written.contains_max is not None and written.contains_max <= reader.contains_max
        return is_bounded and self._are_equal(reader.contains, written.contains)

    def _properties(self, reader: Node, writer: Writer, path: str) -> Found:
        names = dict(reader.properties)
        if reader.patterns or reader.additional:
            for each in writer.plain:
                self._steps.take(len(each.properties))
                names.update(each.properties)
        for name in names:
            yield from self._property(reader, writer, name, below(path, f"/properties/{name}"))
        for pattern, node in reader.patterns.items():
            for written in writer.unlisted(pattern):
                if written.nodes or not self._is_lenient:
                    yield from self._reasons(node, written, below(path, f"/patternProperties/{pattern}"))
        for written in writer.unlisted(None, reader.patterns) if reader.additional else ():
            if self._is_lenient and reader.additional and not (written.nodes and reader.additional.kinds):
                # Lenient mode lets the reader forbid additional properties, or constrain previously unconstrained ones.
                continue
            place = below(path, "/additionalProperties")
            reasons = self._reasons(reader.additional, written, place)
            if reasons and reader.additional and not reader.additional.kinds:
                reason = "the writer allows additional properties, but the reader does not"
                reasons = [Incompatibility("ADDITIONAL_PROPERTIES_REMOVED", place, reason)]
            yield from reasons

    def _property(self, reader: Node, writer: Writer, name: str, path: str) -> Found:
        is_listed = any(name in each.properties for each in writer.plain)
        if self._is_lenient and not (is_listed and name in reader.properties):
            return
        results = {pattern: patterns.matches(pattern, name, self._steps) for pattern in reader.patterns}
        for pattern, result in results.items():
            if result is not False:
                yield from self._reasons(
                    reader.patterns[pattern], writer.property(name, matched=[pattern]), path
                )
        if name in reader.properties:
            written = writer.property(name)
            reasons = self._reasons(reader.properties[name], written, path)
            if reasons and not written.nodes and not is_listed:
                reason = (
                    "the reader restricts this property, but the writer does not list it and so allows any "
                    "value. "
                    'Properties can be added to an object only if it already had "additionalProperties": '
                    "false, or with the compatibilityPolicy LENIENT"
                )
                reasons = [Incompatibility("PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", path, reason)]
            yield from reasons
        elif reader.additional and not any(results.values()):
            reasons = self._reasons(reader.additional, writer.property(name, unmatched=results), path)
            if reasons and not reader.additional.kinds:
                reason = "only the writer lists this property, and the reader allows no additional properties"
                reasons = [Incompatibility("PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL", path, reason)]
            yield from reasons

    def _presence(self, reader: Node, writer: Writer, path: str) -> Found:
        """Compare the keywords about which properties are present: required, dependencies and propertyNames."""
        self._steps.take(len(reader.required) + sum(len(each.required) for each in writer.plain))
        required = {name for each in writer.plain for name in each.required}
        for name in reader.required:
            if name not in required and not any(
                each.has_default for each in with_parts([reader.properties.get(name)], self._steps)
            ):
                reason = (
                    "the reader requires this property and has no default for it, but the writer can omit it"
                )
                yield Incompatibility("REQUIRED_ATTRIBUTE_ADDED", below(path, f"/properties/{name}"), reason)
        for name, needed in reader.dependent_names.items():
            given = [name, *(other for each in writer.plain for other in each.dependent_names.get(name, ()))]
            self._steps.take(len(needed) + len(given))
            if writer.property(name).kinds and (missing := sorted(set(needed).difference(given) - required)):
                reason = (
                    f"the reader requires {shown(missing)} whenever this property is present, but the "
                    "writer does not"
                )
                yield Incompatibility(
                    "DEPENDENCY_ARRAY_EXTENDED", below(path, f"/dependencies/{name}"), reason
                )
        for name, node in reader.dependent_nodes.items():
            if writer.property(name).kinds:
                written = writer.narrowed(
                    OF_KIND["object"], *(each.dependent_nodes.get(name) for each in writer.plain)
                )
                yield from self._reasons(node, written, below(path, f"/dependencies/{name}"))
        if reader.names:
            written = writer.of([OF_KIND["string"], *(each.names for each in writer.plain)])
            yield from self._reasons(reader.names, written, below(path, "/propertyNames"))

    def _excludes(self, negated: Node, writer: Writer) -> bool:
        if not writer.kinds.intersection(*(each.kinds for each in with_parts([negated], self._steps))):
            return True
        if (
            negated.values is not None
            and writer.values is not None
            and negated.values.keys().isdisjoint(writer.values)
        ):
            return True
        return any(each.negated and self._includes(each.negated, negated) for each in writer.plain)

    def _condition(self, condition: tuple[Node, Node, Node], writer: Writer, path: str) -> Found:
        same = [
            each.condition
            for each in writer.plain
            if each.condition and self._are_equal(condition[0], each.condition[0])
        ]
        yield from self._reasons(
            condition[1], writer.narrowed(condition[0], *(each[1] for each in same)), below(path, "/then")
        )
        yield from self._reasons(
            condition[2], writer.narrowed(*(each[2] for each in same)), below(path, "/else")
        )

    def _are_equal(self, one: Node, other: Node) -> bool:
        return self._includes(one, other) and self._includes(other, one)

    def _includes(self, wider: Node, narrower: Node) -> bool:
        """Return whether `wider` accepts every value of `narrower`.

        The comparison is strict even in lenient mode, because ignoring a property inside `not` or `if` would change
        which values the condition selects.
        """
        was_lenient, self._is_lenient = self._is_lenient, False
        reasons = self.between(wider, narrower, "")
        self._is_lenient = was_lenient
        return not reasons


def _cases(reader: Node, writer: Writer) -> Iterable[Node]:
    """Split a writer without unions into cases that are compared separately.

    There is one case per enum value, or one per type if the reader is a union.
    """
    if writer.values is not None:
        return (
            () if any(each.is_one_value for each in writer.nodes) else starmap(node_of, writer.values.items())
        )
    if reader.branches is not None and len(writer.kinds) > 1:
        return [OF_KIND[kind] for kind in sorted(writer.kinds)]
    return ()

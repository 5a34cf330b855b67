"""The set of values that a writer schema allows at one location, represented as an intersection of nodes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from kbroker.schemas.comparison import Steps
from kbroker.schemas.json_schema import patterns
from kbroker.schemas.json_schema.nodes import ANYTHING, KINDS, Node, key_of, kind_of


def with_parts(nodes: Iterable[Node | None], steps: Steps) -> tuple[Node, ...]:
    """Return the nodes and, recursively, their `parts`, without duplicates and without nodes that are only a `$ref`."""
    found: dict[Node, None] = {}
    waiting = [each for each in nodes if each]
    for node in waiting:
        steps.take()
        if node not in found and node is not ANYTHING:
            found[node] = None
            waiting += node.parts
    return tuple(each for each in found if not each.is_only_ref)


class Writer:
    """The values that satisfy all of `nodes`.

    The nodes' `parts` are not followed, so expand them with `with_parts` first.

    Omitting a node is safe for a compatibility check, because that can only allow more values.
    """

    def __init__(self, nodes: tuple[Node, ...], steps: Steps) -> None:
        steps.take(len(nodes))
        self.nodes = nodes
        self.plain = tuple(each for each in nodes if each.branches is None)
        self._steps = steps
        self.kinds = KINDS.intersection(*(each.kinds for each in nodes))
        self.values: dict[bytes, Any] | None = None
        lists = [each.values for each in nodes if each.values is not None]
        listed_kinds = KINDS.intersection(*(each.value_kinds for each in nodes))
        # Share the node's dict of values, so that a large enum is not copied for every property that uses it.
        if len(lists) == 1 and listed_kinds <= self.kinds:
            self.values, self.kinds = lists[0], listed_kinds
        elif lists:
            shortest = min(lists, key=len)
            steps.take(len(shortest) * len(lists) // 2)
            self.values = {
                key: value
                for key, value in shortest.items()
                if kind_of(value) in self.kinds and all(key in each for each in lists)
            }
            self.kinds = frozenset(map(kind_of, self.values.values()))
        elif self.kinds == KINDS and self.plain == nodes:
            # Follow Confluent in inferring a missing `type` from the keywords. For example, `properties` implies an
            # object.
            self.kinds = frozenset().union(*(each.implied_kinds for each in nodes)) or KINDS
        elif self.kinds <= {"null", "boolean"}:
            self.values = {key_of(each): each for each in (None, False, True) if kind_of(each) in self.kinds}

    def of(self, nodes: Iterable[Node | None]) -> Writer:
        """Return a new Writer for `nodes` that shares this Writer's step counter."""
        return Writer(with_parts(nodes, self._steps), self._steps)

    def narrowed(self, *nodes: Node | None) -> Writer:
        """Return a copy of this Writer without its union nodes, and with `nodes` as additional constraints."""
        return Writer(tuple(dict.fromkeys((*self.plain, *with_parts(nodes, self._steps)))), self._steps)

    def item(self, index: int) -> Writer:
        return self.of(
            each.prefix[index] if index < len(each.prefix) else each.items for each in self._each()
        )

    def property(self, name: str, matched: Iterable[str] = (), unmatched: Iterable[str] = ()) -> Writer:
        """Return the Writer for the values of the property `name`.

        `matched` and `unmatched` are patterns that the name is assumed to match and not to match.
        """
        known: dict[str, bool | None] = {**dict.fromkeys(matched, True), **dict.fromkeys(unmatched, False)}
        self._steps.take(len(known))
        found: list[Node | None] = []
        for node in self._each():
            results = {
                pattern: known[pattern] if pattern in known else patterns.matches(pattern, name, self._steps)
                for pattern in node.patterns
            }
            self._steps.take(len(results))
            found += [node.patterns[pattern] for pattern, result in results.items() if result]
            if name in node.properties:
                found.append(node.properties[name])
            elif all(result is False for result in results.values()):
                found.append(node.additional)
        return self.of(found)

    def unlisted(self, matched: str | None, unmatched: Iterable[str] = ()) -> Iterator[Writer]:
        """Yield a Writer for each set of constraints that may apply to a property that is not listed in `properties`.

        The property's name is assumed to match the pattern `matched`, if given, and none of the patterns in
        `unmatched`.
        """
        certain = [] if matched is None else [each.patterns.get(matched) for each in self._each()]
        open_cases: list[Node | None] = []
        for node in self._each():
            if matched in node.patterns:
                continue
            self._steps.take(len(node.patterns))
            possible = [
                each
                for pattern, each in node.patterns.items()
                if pattern not in unmatched and not (matched and patterns.are_disjoint(pattern, matched))
            ]
            if not possible:
                certain.append(node.additional)
            elif not open_cases or open_cases[0] is None:
                open_cases = [node.additional, *possible]
        for case in open_cases or [None]:
            yield self.of([*certain, case])

    def _each(self) -> tuple[Node, ...]:
        self._steps.take(len(self.plain))
        return self.plain

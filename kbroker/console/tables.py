"""The order of a table's rows, which the address names as `sort=lag` or `sort=-lag`, and names that fit narrow cells."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

from markupsafe import Markup

from kbroker.client.errors import ClientError
from kbroker.console.page import Page

T = TypeVar("T")
# A row's value for each column that sorts; None where it is not known. The first column is the default.
Keys = dict[str, Callable[[Any], Any]]

_AFTER_SEPARATORS = re.compile(r"(?<=[._/:,])(?=[^._/:,])")
# The configs that people look for most, by the names that topics have for them. A broker's begin with "log.".
_FIRST_CONFIGS = (
    "retention.ms",
    "retention.hours",
    "retention.bytes",
    "cleanup.policy",
    "min.insync.replicas",
    "max.message.bytes",
    "message.max.bytes",
    "compression.type",
    "segment.bytes",
    "segment.ms",
)


@dataclass(frozen=True, slots=True)
class Order:
    """The column and direction by which a page sorts all rows of a table, before it cuts them into pages."""

    page: Page
    keys: Mapping[str, Callable[[Any], Any]]
    column: str
    is_descending: bool

    @classmethod
    def of(cls, page: Page, keys: Keys) -> Order:
        """Return the order that the address asks for."""
        asked = page.text("sort") or next(iter(keys))
        column = asked.removeprefix("-")
        if column not in keys:
            raise ClientError(f"this table cannot be sorted by {column!r}. Choose from {', '.join(keys)}")
        return cls(page, keys, column, column != asked)

    def sorted(self, rows: Iterable[T]) -> list[T]:
        """Return rows in this order. Equal ones keep theirs, and unknown ones come last in both directions."""
        valued = [(self.keys[self.column](row), row) for row in rows]
        known = [each for each in valued if each[0] is not None]
        known.sort(key=lambda each: each[0], reverse=self.is_descending)
        return [row for _, row in known] + [row for value, row in valued if value is None]

    def link(self, column: str, *, greatest_first: bool) -> str:
        """Return the address of the first page by a column. For the present column the direction turns."""
        is_descending = not self.is_descending if column == self.column else greatest_first
        return self.page.here(sort="-" * is_descending + column, page=None)


def config_rank(name: str) -> tuple[int, str]:
    """Return a key that sorts the usual configs before the others, and those by their names."""
    short = name.removeprefix("log.")
    return _FIRST_CONFIGS.index(short) if short in _FIRST_CONFIGS else len(_FIRST_CONFIGS), name


def breakable(name: str) -> Markup:
    """Return a name, escaped, that a browser may break after its dots and underscores as it does after hyphens."""
    return Markup("<wbr>").join(_AFTER_SEPARATORS.split(name))

"""Options that take a position in a partition, such as an offset or a time, and the notice for an offset beyond the end."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, TypeVar

import click

from kbroker.client.admin.position_text import AS_A_TIME, FORMS, LIKE_A_TIME_FROM, parse
from kbroker.client.admin.positions import Position
from kbroker.model import PartitionKey

F = TypeVar("F", bound=Callable[..., Any])

HELP = FORMS


def beyond(where: Position | None, positions: Mapping[PartitionKey, int]) -> str | None:
    """Return a notice if the offset in `where` is beyond the end offset of every partition, or else None.

    `positions` has the offset at which each partition will actually be read.
    """
    if where is None or where.offset is None or not positions or where.offset <= max(positions.values()):
        return None
    hint = f" ({AS_A_TIME})" if where.offset >= LIKE_A_TIME_FROM else ""
    return f"offset {where.offset} is beyond the end offset {max(positions.values())}. Starting from the end{hint}"


def where_option(name: str, *, help: str) -> Callable[[F], F]:
    """Return an option that accepts a position, such as an offset or a time, and passes it as `where`."""
    return click.option(name, "where", metavar="WHERE", callback=parsed_option, help=help)


def parsed_option(ctx: click.Context, param: click.Parameter, value: str | None) -> Position | None:
    """Parse an option's value as a position, such as an offset or a time."""
    import time

    if value is None:
        return None
    try:
        return parse(value, time.time_ns() // 1_000_000)
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param) from None

"""Repetitions of a scenario that only `make everything` runs. `make test` and CI leave out the marker `long`."""

from __future__ import annotations

import os
from collections.abc import Iterable

import pytest
from hypothesis import settings


def long_except(values: Iterable, *kept) -> list:
    """Return parameters for `parametrize`, all marked `long` but the kept ones. A tuple fills several arguments."""
    values = list(values)
    assert kept, "CI keeps one run of each scenario"
    assert all(each in values for each in kept), f"{kept} is not among {values}"
    return [
        pytest.param(
            *(each if isinstance(each, tuple) else (each,)), marks=() if each in kept else pytest.mark.long
        )
        for each in values
    ]


def amount(full: int, *, short: int) -> int:
    """Return a number of kills or records. `short` is for `make test` and CI, which set SHORT=yes."""
    return short if os.environ.get("SHORT") == "yes" else full


def more_examples(factor: int) -> settings:
    """Give a property a multiple of the examples of hypothesis' profile, which has fewer in `make test`."""
    return settings(max_examples=factor * settings().max_examples)

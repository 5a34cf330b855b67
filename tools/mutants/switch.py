"""The switches of the mutants. Each workspace has a copy of this file, which mutated code imports.

Every process maps the file `mutant_switch.state` from the same folder. That file has three bytes for each mutant:
whether its code has run, whether the mutant would have made a difference there, and whether it is switched on.
"""

import mmap
import os

RAN, DIFFERED, IS_ON = range(3)
WIDTH = 3

with open(os.path.join(os.path.dirname(__file__), "mutant_switch.state"), "r+b") as _file:
    state = mmap.mmap(_file.fileno(), 0)


def applies(number: int) -> int:
    """Tell whether a mutant replaces the statement that is about to run."""
    at = number * WIDTH
    state[at + RAN] = state[at + DIFFERED] = 1
    return state[at + IS_ON]


def value_of(number: int, value: object, forced: bool) -> object:
    """Return the value of a condition, which a mutant replaces by `forced`."""
    if bool(value) is forced:
        state[number * WIDTH + RAN] = 1
        return value
    return forced if applies(number) else value


def switch_on(number: int | None) -> None:
    """Make this mutant the only one that is on, and forget which code has run."""
    state[:] = bytes(len(state))
    if number is not None:
        state[number * WIDTH + IS_ON] = 1


def take(mark: int) -> frozenset[int]:
    """Return the numbers of the mutants that have this mark, and clear it."""
    marks = state[mark::WIDTH]
    state[mark::WIDTH] = bytes(len(marks))
    return frozenset(number for number, is_set in enumerate(marks) if is_set)

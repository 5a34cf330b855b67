"""Decides whether a command asks before a change, refuses it, or goes ahead. `confirm` in `common.py` acts on that.

A person who types an irreversible command is asked to confirm it. If that command is part of a pipeline, it refuses and
suggests --yes, because the pipe may hide the warnings or supply the answer. A wrapper such as `uv run` makes a typed
command look like a script, so a script on a terminal is asked too. The details depend on the kind of question:

    kind of question    typed    typed, with    script on      script, only stdin    any other
                                 a pipe         a terminal     on a terminal         script
    ON_TERMINAL         ask      refuse         ask            proceed               proceed
    ALWAYS              ask      refuse         ask            ask                   refuse

An unattended job (see `prompt.py`) counts as a script with only stdin on a terminal, because nobody reads its output.

With --yes every command proceeds. Invariant: a typed command makes no irreversible change without a yes.
"""

from __future__ import annotations

import sys
from enum import Enum, IntEnum, auto

from kbroker.cli.terminal import prompt


class Question(Enum):
    """The kinds of confirmation prompts, which differ in how they treat scripts and pipes (see the module's table)."""

    ON_TERMINAL = auto()
    ALWAYS = auto()


class Caller(IntEnum):
    """The ways in which a command can be run. Each value is an index into the rows of `_ACTIONS`."""

    TYPED = 0
    TYPED_WITH_PIPE = 1
    SCRIPT_ON_TERMINAL = 2
    SCRIPT_WITH_TERMINAL_INPUT = 3
    SCRIPT = 4


class Action(Enum):
    """The possible responses to a change that needs confirmation."""

    ASK = auto()
    REFUSE = auto()
    PROCEED = auto()


_ACTIONS = {
    Question.ON_TERMINAL: (Action.ASK, Action.REFUSE, Action.ASK, Action.PROCEED, Action.PROCEED),
    Question.ALWAYS: (Action.ASK, Action.REFUSE, Action.ASK, Action.ASK, Action.REFUSE),
}


def action_for(kind: Question, *, yes: bool) -> Action:
    """Return whether to ask, refuse or proceed, given the kind of question and how this process was started."""
    return Action.PROCEED if yes else _ACTIONS[kind][find_caller()]


def is_asking(*, yes: bool) -> bool:
    """Return whether an irreversible change waits for a person, who needs to know its consequences first."""
    return action_for(Question.ON_TERMINAL, yes=yes) is not Action.PROCEED


def find_caller() -> Caller:
    """Return the way in which this process was started."""
    has_input = sys.stdin is not None and sys.stdin.isatty()
    is_on_terminal = has_input and sys.stdout.isatty()
    # An unattended job must have a terminal as stdin, so that a typed `echo n | kbroker topic delete` never deletes.
    if has_input and prompt.is_unattended():
        return Caller.SCRIPT_WITH_TERMINAL_INPUT
    if prompt.is_typed_at_prompt():
        return Caller.TYPED if is_on_terminal else Caller.TYPED_WITH_PIPE
    if is_on_terminal:
        return Caller.SCRIPT_ON_TERMINAL
    return Caller.SCRIPT_WITH_TERMINAL_INPUT if has_input else Caller.SCRIPT

"""Detects whether a person typed the command at a shell prompt, or whether a script or a program runs it.

Pipes do not tell them apart: a person pipes a plan into a pager, and a script may run on a terminal. Job control does. An
interactive shell puts each command line into a process group of its own, and gives that group the terminal. A script or
a program leaves its children in its own group, or does not give them the terminal.

Two kinds of unattended jobs use job control too: CI agents that run their steps in a shell on a terminal, and the init
process of a container. They are recognized by the variable CI and by the parent's name. Checking for parent id 1 would
not work, because a person's shell in a container is often process 1.
"""

from __future__ import annotations

import os
import sys

_INIT_NAMES = (b"tini", b"docker-init")


def is_typed_at_prompt() -> bool:
    """Tell whether an interactive shell started this command, as it does when a person types it."""
    # A replaced stdin means that a program, such as pytest, is running the command in-process.
    if sys.stdin is not sys.__stdin__:
        return False
    return _is_foreground_job()


def is_unattended() -> bool:
    """Tell whether a CI agent or a container's init process runs this command."""
    if os.environ.get("CI", "").lower() in ("true", "1", "yes"):
        return True
    try:
        with open(f"/proc/{os.getppid()}/comm", "rb") as name:
            return name.read().strip() in _INIT_NAMES
    except OSError:  # not Linux, or the parent has exited
        return False


def _is_foreground_job() -> bool:
    """Return whether this process was started as a foreground job.

    That is the case if its process group owns the terminal, and its parent is in another group of the same session.
    """
    try:
        terminal = os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY)
    except OSError:  # there is no controlling terminal
        return False
    try:
        group, parent = os.getpgrp(), os.getppid()
        return os.tcgetpgrp(terminal) == group != os.getpgid(parent) and os.getsid(parent) == os.getsid(0)
    except OSError:  # the parent has ended, or the terminal is gone
        return False
    finally:
        os.close(terminal)

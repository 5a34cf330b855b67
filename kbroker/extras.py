"""The advice that installs one of kbroker's optional groups of libraries."""

from __future__ import annotations

import shlex
import sys


def installing(extra: str) -> str:
    """Return the command that adds an extra to the environment that runs.

    The command names the clone, not the package: kbroker is not on PyPI, where its name may be a stranger's.
    """
    return f"in kbroker's clone, run {shlex.quote(sys.executable or 'python3')} -m pip install '.[{extra}]'"

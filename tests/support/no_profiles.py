"""A pytest plug-in that keeps the tests, and each process that they start, away from the user's profiles.

A test of profiles points XDG_CONFIG_HOME at a folder of its own. Not all tests do, since pip and Go read it too.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping
from functools import wraps
from typing import Any

_OFF = {"KBROKER_PROFILE": ""}
_USERS_FOLDER = os.environ.get("XDG_CONFIG_HOME")
_start = subprocess.Popen.__init__


@wraps(_start)
def _start_without_profiles(*arguments: Any, env: Mapping[str, str] | None = None, **options: Any) -> None:
    if env is not None and env.get("XDG_CONFIG_HOME") in (None, _USERS_FOLDER):
        env = _OFF | dict(env)
    _start(*arguments, env=env, **options)


os.environ.update(_OFF)
subprocess.Popen.__init__ = _start_without_profiles

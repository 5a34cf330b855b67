"""The advice that installs one of kbroker's optional groups of libraries.

    the environment was made by   the command
    `uv tool install`             the same again with all extras, since an upgrade removes what it did not install
    that with `--with`, other uv  `uv pip install`, which removes nothing; the environment has no pip
    anything else                 its own pip

The command names the git URL that kbroker came from, or else the clone. It never names the package alone: kbroker is
not on PyPI, where its name may be a stranger's.

The installer builds kbroker again, so the command for a compiled installation sets the variable that enables compiling.
"""

from __future__ import annotations

import os
import shlex
import sys

from kbroker import __version__, is_compiled

_ORIGIN_FILE = f"{os.path.dirname(__file__)}-{__version__}.dist-info/direct_url.json"  # PEP 610


def installing(extra: str, origin_file: str = _ORIGIN_FILE) -> str:
    """Return the command that adds an extra to the environment that runs."""
    import json
    import tomllib

    python, extras = sys.executable or "python3", {extra}
    tool = tomllib.loads(_text_of(f"{sys.prefix}/uv-receipt.toml")).get("tool", {})
    if len(tool.get("requirements", ())) == 1:
        extras.update(tool["requirements"][0].get("extras", ()))
        command = ["uv", "tool", "install", *(("--python", tool["python"]) if "python" in tool else ())]
    elif "\nuv =" in _text_of(f"{sys.prefix}/pyvenv.cfg"):
        command = ["uv", "pip", "install", "--python", python]
    else:
        command = [python, "-m", "pip", "install"]
    if is_compiled():
        command.insert(0, "HATCH_BUILD_HOOK_ENABLE_CUSTOM=true")
    wanted, origin = ",".join(sorted(extras)), json.loads(_text_of(origin_file) or "{}")
    if (vcs := origin.get("vcs_info")) is None:
        if os.path.exists(f"{os.path.dirname(os.path.dirname(origin_file))}/pyproject.toml"):
            command.append("-e")  # kbroker runs from its clone, and a copy would no longer follow `git pull`
        return "in kbroker's clone, run `" + shlex.join([*command, f".[{wanted}]"]) + "`"
    url = "@".join(filter(None, (origin["url"], vcs.get("requested_revision"))))
    return "run `" + shlex.join([*command, f"kbroker[{wanted}] @ {vcs['vcs']}+{url}"]) + "`"


def _text_of(path: str) -> str:
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""

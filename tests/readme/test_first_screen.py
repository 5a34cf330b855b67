"""README's first screen, typed as it stands in a copy of the clone. pip installs only what the commands name."""

import os
import re
import shutil
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.clients import require
from tests.support.shown_commands import as_pattern, commands_in
from tests.support.waiting import eventually

ROOT = Path(__file__).parents[2]
SCREEN = (ROOT / "README.md").read_text().partition("\n## ")[0]
INSTALL_LIMIT_S = 300


@pytest.fixture
def shell(tmp_path):
    """The arguments of a reader's shell. Only the port and the data directory are not the default ones."""
    require("make", "apt-get install make")
    clone = shutil.copytree(
        ROOT, tmp_path / "clone", ignore=shutil.ignore_patterns(".*", "__pycache__", "dist")
    )
    of_this_run = ("KBROKER_", "PYTEST_", "PYTHON", "MAKE", "MFLAGS", "VIRTUAL_ENV", "ON", "SHORT")
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(of_this_run)}
    own = {"ARGS": "--port 0", "XDG_DATA_HOME": str(tmp_path / ".local/share")}
    return {"shell": True, "cwd": clone, "env": inherited | own, "text": True}


@pytest.mark.timeout(2 * INSTALL_LIMIT_S)
def test_each_command_prints_what_the_readme_shows(shell, tmp_path):
    (run, serving), *others = commands_in(SCREEN)
    log = tmp_path / "first-shell"
    with log.open("w") as output:
        broker = subprocess.Popen(run, stdout=output, stderr=output, start_new_session=True, **shell)
    try:
        eventually(
            lambda: broker.poll() is not None or "ready in" in log.read_text(), limit_s=INSTALL_LIMIT_S
        )
        pattern = as_pattern(serving.replace("/home/you", "...").strip()).replace("9092", r"(\d+)")
        found = re.search(pattern, log.read_text())
        assert found, log.read_text()
        shell["env"]["KBROKER_BOOTSTRAP"] = f"localhost:{found[1]}"

        # CI runs `make test` itself. Here it would install packages that the reader of the example may lack.
        for command, shown in (each for each in others if not each[0].startswith("make test")):
            done = subprocess.run(command, capture_output=True, timeout=INSTALL_LIMIT_S, **shell)

            assert 0 == done.returncode, f"{command}\n{done.stdout}{done.stderr}"
            assert re.fullmatch(as_pattern(shown), done.stdout, re.DOTALL), f"{command}\n{done.stdout}"
    finally:
        with suppress(ProcessLookupError):
            os.killpg(broker.pid, signal.SIGKILL)
        broker.wait(INSTALL_LIMIT_S)


def test_the_example_is_the_test_that_the_readme_shows():
    assert f"```python\n{(ROOT / 'examples/test_orders.py').read_text()}```" in SCREEN

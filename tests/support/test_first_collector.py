import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
TELLS_ITS_IMPORT = """
import time

def tell(word):
    with open("imports", "a") as file:
        print(word, file=file)

tell("begins")
time.sleep(0.5)  # long enough for the other worker to begin too, unless it waits
tell("ends")

def test_nothing(): pass
"""


def test_the_second_worker_imports_a_test_file_only_after_the_first_has(tmp_path):
    (tmp_path / "test_it.py").write_text(TELLS_ITS_IMPORT)
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-p",
        "xdist",
        "-p",
        "tests.support.first_collector",
        "-n",
        "2",
    ]
    variables = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=100)

    assert 0 == done.returncode, done.stdout + done.stderr
    assert ["begins", "ends", "begins", "ends"] == (tmp_path / "imports").read_text().split()

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
SLOW_TEST = "import pytest\n@pytest.mark.slow\ndef test_slowly(): pass\n"


def collect(folder, *options):
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.slow_files", "--collect-only", "-q"]
    variables = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(
        [*command, *options], cwd=folder, env=variables, capture_output=True, text=True, timeout=60
    )


def test_a_file_without_the_marker_is_not_imported(tmp_path):
    (tmp_path / "test_marked.py").write_text(SLOW_TEST)
    (tmp_path / "test_quick.py").write_text("raise RuntimeError")

    done = collect(tmp_path, "--slow-files")

    assert (0, "test_marked.py::test_slowly") == (done.returncode, done.stdout.split()[0])


def test_a_slow_test_whose_file_does_not_name_the_marker_fails_the_quick_tests(tmp_path):
    (tmp_path / "shared.py").write_text(SLOW_TEST)
    (tmp_path / "test_importing.py").write_text("from shared import test_slowly")

    done = collect(tmp_path, "-m", "not slow")

    assert pytest.ExitCode.USAGE_ERROR == done.returncode
    assert "would miss test_importing.py::test_slowly" in done.stderr

"""`make run`: its message if the broker cannot start, and its shutdown."""

from __future__ import annotations

import shlex
import shutil
import socket
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from tests.cli.conftest import LIMIT_S

ROOT = Path(__file__).resolve().parents[2]

pytestmark = pytest.mark.skipif(
    shutil.which("make") is None, reason="make is not installed (apt-get install make)"
)


def make_run(port, data_dir):
    return [
        *("make", "--no-print-directory", "--old-file=.venv/.installed-run", "run"),
        f"KBROKER={shlex.quote(sys.executable)} -P -m kbroker",
        f"ARGS=--port {port} --data-dir {shlex.quote(str(data_dir))}",
    ]


@pytest.mark.slow
def test_sigterm_to_make_stops_the_broker_cleanly(tmp_path):
    with subprocess.Popen(make_run(0, tmp_path), cwd=ROOT, stdout=subprocess.PIPE, text=True) as make:
        try:
            assert any(" serving on " in line for line in make.stdout)
        finally:
            make.terminate()
            make.communicate(timeout=LIMIT_S)

    assert (tmp_path / ".kafka_cleanshutdown").exists()


def test_a_port_that_is_taken_is_told_with_what_make_needs(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        done = subprocess.run(
            make_run(port, tmp_path / "data"),
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
            check=False,
        )

    assert 2 == done.returncode
    assert f"port {port} of " in done.stderr
    assert 'or choose another port (make run ARGS="--port 9093"). ' in done.stderr


def test_an_environment_that_no_longer_finds_the_clone_proposes_make_clean(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    venv.create(tmp_path / ".venv", symlinks=True)
    (tmp_path / ".venv/bin/kbroker").touch(0o755)
    shutil.copy(ROOT / "Makefile", tmp_path)
    command = ["make", "--old-file=.venv/.installed-run", "run", "VENV=.venv", "ON=source"]

    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=LIMIT_S, check=False)

    assert 2 == done.returncode
    assert "Run `make clean`" in done.stderr

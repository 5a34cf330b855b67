"""The shape of the code: who imports whom, what a start leaves out, what every module says."""

from __future__ import annotations

import ast
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from kbroker import is_compiled
from kbroker.cli import VERBS
from tests import structure
from tests.structure import parsed
from tests.support.peers import ROOT
from tests.support.python_runs import run_python

MODULES = sorted((ROOT / "kbroker").rglob("*.py"))

# Files in the data directory are opened by storage/files/disk.py, through the Disk seam; the rest reads what a user names.
MAY_OPEN = {
    "kbroker/bucket/cloud.py": "the authorities of AWS_CA_BUNDLE",
    "kbroker/bucket/folder.py": "the bucket that is a folder",
    "kbroker/bucket/private_tmp.py": "the system's list of mounts",
    "kbroker/testing/cluster_broker.py": "the log lines of a child process",
    "kbroker/storage/files/disk.py": "the Disk itself",
    "kbroker/storage/files/locks.py": "the directory's lock, and the system's list of who holds it",
    "kbroker/storage/files/stop_lock.py": "the lock of a stopping process, which outlives its Disk",
    "kbroker/storage/files/linux_aio.py": "the Disk's descriptors for asynchronous writes",
    "kbroker/storage/files/ownership.py": "empty files of another owner, which the disk then opens",
    "kbroker/storage/files/page_cache.py": "the system's count of unsynced bytes",
    "kbroker/testing/host.py": "/dev/null",
    "kbroker/cli": "what the user names, read only",
    "kbroker/client/sasl.py": "the file of a password",
    "kbroker/client/tokens.py": "the file of a token",
    "kbroker/provisioning/files.py": "the file of `kbroker apply`",
    "kbroker/schemas/protobuf": "protoc's temporary folder, and the built-in imports",
    "kbroker/security": "certificates and keys",
    "kbroker/config": "server.properties",
    "kbroker/extras.py": "the installer's records",
    "kbroker/console/static_files.py": "the console's own style sheet, script and icon",
}


def name_of(path):
    return path.relative_to(ROOT).as_posix()


def test_every_module_says_what_it_is():
    silent = [name_of(path) for path in MODULES if not ast.get_docstring(parsed(path))]

    assert [] == silent


def compiled_modules():
    return (ROOT / "packaging/compiled-modules.txt").read_text().split()


def test_all_listed_modules_are_compiled_or_none_of_them():
    origins = [Path(find_spec(name).origin) for name in compiled_modules()]

    assert {is_compiled()} == {path.suffix == ".so" for path in origins}


def test_no_bound_of_a_slice_in_a_compiled_module_has_an_effect():
    """mypyc evaluates the bounds twice unless it slices a list, a tuple, str or bytes. Give such a bound a variable."""
    trees = {name: parsed(ROOT / f"{name.replace('.', '/')}.py") for name in compiled_modules()}

    assert [] == [
        (name, at) for name, tree in trees.items() for at in structure.effects_in_slice_bounds(tree)
    ]
    assert ["1 :1 + file.read(view)"] == structure.effects_in_slice_bounds(
        ast.parse("view[: 1 + file.read(view)]")
    )


@pytest.mark.slow
def test_imports_point_one_way():
    result = subprocess.run(
        [Path(sys.executable).parent / "lint-imports", "--no-cache"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )

    assert 0 == result.returncode, result.stdout[-3000:]


def test_no_modules_import_each_other_in_a_circle():
    """Covers every file, with imports inside functions and for types. The contract in pyproject.toml adds subfolders."""
    assert [] == structure.circles()


@pytest.mark.parametrize("folder", structure.OWNED)
def test_no_module_assigns_a_field_of_another_modules_object(folder):
    assert [] == structure.foreign_fields(folder)


def test_no_further_test_module_imports_another():
    """Put what two test modules share into a conftest.py or a module of helpers."""
    assert set() == structure.imports_between_tests()


def test_only_storage_uses_the_writer_and_the_context_of_a_log():
    """Give `PartitionLog` a method, or take the shared service from the `LogDirectory`."""
    others = [path for path in MODULES if not name_of(path).startswith("kbroker/storage/")]

    assert [] == [(name_of(path), at) for path in others for at in structure.reaches_into_logs(parsed(path))]
    assert ["1 self._log.writer"] == structure.reaches_into_logs(ast.parse("self._log.writer.drain()"))


# The generator of a `LogCheck` neither pauses nor waits: it hands out stretches, and takes their results.
# Neither do the generators of the Avro writer, which only replace recursion.
MAY_STEP = {
    "kbroker/cooperative.py",
    "kbroker/schemas/data/avro_writing.py",
    "kbroker/storage/checks/log_check.py",
}


def test_one_module_steps_generators():
    """Work that pauses or waits is run by `cooperative`. A loop of its own would be outside the scheduler's budget."""
    found = {str(path.relative_to(ROOT)) for path in MODULES if "except StopIteration" in path.read_text()}

    assert MAY_STEP == found


def test_docstrings_begin_with_a_verb_or_with_the_thing_itself():
    assert [] == structure.unclear_docstrings()


def test_only_the_disk_opens_data_files():
    opened = {}
    for path in MODULES:
        name = name_of(path)
        if any(name == allowed or name.startswith(f"{allowed}/") for allowed in MAY_OPEN):
            continue
        calls = [node for node in structure.nodes_of(path) if isinstance(node, ast.Call)]
        found = [ast.unparse(call.func) for call in calls if opens_a_file(call.func)]
        if found:
            opened[name] = found

    assert {} == opened


def opens_a_file(function):
    if isinstance(function, ast.Name):
        return function.id == "open"
    return ast.unparse(function) in {"os.open", "io.open"} or (
        isinstance(function, ast.Attribute)
        and function.attr in {"write_text", "write_bytes", "read_text", "read_bytes"}
    )


# What no start may load: each costs more than the whole broker's own code, or is for tests alone.
KEPT_OUT = (
    "rich",
    "pydantic",
    "cryptography",
    "joserfc",
    "kbroker.security.sasl",
    "kbroker.server.authentication",
    "opentelemetry",
    "kio",
    "h11",
    "prometheus_client",
    "structlog",
    "pysyncobj",
    "kbroker.coordination.record_building",
    "kbroker.coordination.state_machine_log",
    "kbroker.groups.classic",
    "kbroker.groups.events",
    "kbroker.groups.group_shard",
    "kbroker.groups.streams",
    "kbroker.groups.trash",
    "kbroker.config.groups",
    "kbroker.config.tls",
    "kbroker.storage.trash.offsets",
    "kbroker.storage.trash.topics",
    "kbroker.retention.feedback",
    "kbroker.retention.trash_room",
    "kbroker.node.takeover",
    "kbroker.children.secured",
    "kbroker.protocol.messages.streams_groups",
    "kbroker.console",
    "kbroker.provisioning",
    "yaml",
    "kbroker.registry",
    "kbroker.web",
    "cramjam",
    "xxhash",
    "zlib_ng",
    "shutil",
    "pathlib",
    "hashlib",
)


def test_a_start_leaves_heavy_packages_out(tmp_path):
    """In a process of its own: a broker that serves, and then looks at what it has loaded."""
    # Importing one of these would load the tools' whole shared library in the compiled build.
    of_tools = [name for name in compiled_modules() if name.split(".")[1] in ("cli", "client", "schemas")]
    code = (
        "import logging, os, signal, sys\n"  # on Python 3.15, logging loads pathlib
        f"absent = [name for name in {[*KEPT_OUT, *of_tools]!r} if name not in sys.modules]\n"
        "from kbroker.cli import main\n"
        "import kbroker.cli.start as start\n"
        "def look(serving):\n"
        "    print('loaded:', [name for name in absent if name in sys.modules])\n"
        "    os.kill(os.getpid(), signal.SIGTERM)\n"
        "start.announce = look\n"
        f"main(['start', '--port', '0', '--data-dir', {str(tmp_path / 'data')!r}])\n"
    )

    result = run_python(code)

    assert (0, "loaded: []\n") == (result.returncode, result.stdout), result.stderr


def test_help_imports_no_verb():
    code = (
        "import sys\n"
        "from kbroker.cli import main\n"
        "main(['--help'], standalone_mode=False)\n"
        "print('loaded:', [name for name in sys.modules if name.startswith('kbroker.cli.')])\n"
    )

    result = run_python(code)

    assert result.stdout.endswith("loaded: []\n"), result.stderr
    assert all(name in result.stdout for name in VERBS)


def test_the_pytest_plugin_costs_others_nothing():
    """It is loaded in every pytest run of whoever installed us: beyond pytest it imports nothing."""
    code = (
        "import sys, pytest\n"
        "before = set(sys.modules)\n"
        "import kbroker.pytest_plugin\n"
        "print(sorted(set(sys.modules) - before))\n"
    )

    assert "['kbroker', 'kbroker.pytest_plugin']\n" == run_python(code).stdout


@pytest.mark.parametrize(
    "ban",
    [
        "import time",
        "import random",
        "import pickle",
        "from asyncio import sleep",
        "import concurrent.futures",
    ],
)
def test_lint_knows_the_bans(ban):
    result = subprocess.run(
        [
            Path(sys.executable).parent / "ruff",
            "check",
            "--no-cache",
            "--select",
            "TID251",
            "--stdin-filename",
            "kbroker/x.py",
            "-",
        ],
        cwd=ROOT,
        input=f"{ban}\n",
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )

    assert "TID251" in result.stdout

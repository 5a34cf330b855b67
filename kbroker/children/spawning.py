"""The command line and the options of a broker that is a child process in a cluster on one machine."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import IO

import kbroker

# The maximum number of brokers on one machine. A larger number is almost certainly a typo.
BROKERS_MAX = 32
# The default replication factor, if the cluster has at least this many voters.
REPLICAS = 3

# The child's program. A watcher thread notices when the parent has exited, even by SIGKILL, and terminates the child.
# To remove a temporary folder, the watcher first calls `exec`, which ends the threads that still write there.
_CODE = """\
import sys; sys.path += {paths!r}
import _thread, os, signal, time
def watch(parent={parent}, temporary={temporary!r}):
    while os.getppid() == parent: time.sleep(0.25)
    try:
        if temporary: os.execv(sys.executable, [sys.executable, "-ISc", {remove!r}, temporary])
    finally: os.kill(os.getpid(), signal.SIGTERM)
_thread.start_new_thread(watch, ())
from kbroker.__main__ import main; main()
"""
_REMOVE = "import shutil, sys; shutil.rmtree(sys.argv[1], ignore_errors=True)"


def voter_count(brokers: int) -> int:
    """Return the default number of voters for a cluster of `brokers`.

    The result is never 4, because four voters tolerate no more failures than three.
    """
    return 5 if brokers >= 5 else min(brokers, 3)


def cluster_options(node_id: int, voter_ports: Sequence[int]) -> dict[str, str]:
    """Return the options that make a broker a member of a cluster on 127.0.0.1."""
    voters = ",".join(f"{voter}@127.0.0.1:{port}" for voter, port in enumerate(voter_ports))
    return {
        "node.id": str(node_id),
        "kbroker.cluster.voters": voters,
        "kbroker.cluster.allow.plaintext": "true",  # a local cluster can try out ACLs without certificates
        "default.replication.factor": str(min(REPLICAS, len(voter_ports))),
        "kbroker.stop.notice.ms": "0",  # tests and Ctrl-C should not wait for consumers
    }


def start_command(options: Mapping[str, str], *, temporary: str | None, home: str | None = None) -> list[str]:
    """Return the command of `kbroker start` as a child of this process."""
    arguments = ["start", *(f"--set={name}={value}" for name, value in options.items())]
    return child_command(arguments, temporary=temporary, home=home)


def child_command(
    arguments: Sequence[str], *, temporary: str | None = None, home: str | None = None
) -> list[str]:
    """Return the command that runs `kbroker ARGUMENTS` as a child that exits when this process exits.

    The child removes the folder `temporary` if this process exits first. `home` is the folder to import kbroker from.
    """
    paths = [home or os.path.dirname(kbroker.__path__[0]), *filter(None, sys.path)]
    code = _CODE.format(
        paths=[os.path.abspath(path) for path in paths],
        parent=os.getpid(),
        temporary=temporary,
        remove=_REMOVE,
    )
    command = [sys.executable, "-I", "-S"]  # -S skips `site`, which would double Python's startup time
    if sys.dont_write_bytecode:
        command.append("-B")
    if sys.pycache_prefix:
        command += ["-X", f"pycache_prefix={sys.pycache_prefix}"]
    return [*command, "-c", code, *arguments]


def spawn(
    command: Sequence[str], *, stderr: IO[bytes] | int, environment: Mapping[str, str] | None = None
) -> subprocess.Popen[bytes]:
    """Start a broker, which prints one line to stdout when it is ready.

    The child has its own process group, so that Ctrl-C reaches only the parent, which then stops its children.
    """
    return subprocess.Popen(
        command,
        bufsize=0,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=stderr,
        env=environment,
        process_group=0,
    )

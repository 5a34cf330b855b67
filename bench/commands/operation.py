"""What an operation of the case `tools` consists of, and how one of its commands is run and timed.

An operation is a context manager. It sets up a broker and the input, and yields a `Measure`, which runs the operation
once with one tool. A `Measure` raises unless the result is right, so a command that fails cannot look fast.
A *tool* is a build of kbroker, or the peer that it is compared with.
"""

from __future__ import annotations

import contextlib
import os
import resource
import subprocess
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.brokers import Peer
from bench.common import Bench

KBROKER, KCAT, CONFLUENT = "kbroker", "kcat", "confluent-kafka"
COMMAND_S_MAX = 300

Measure = Callable[[str], float]


@dataclass(frozen=True, slots=True)
class Operation:
    """One operation, at a small and a large size."""

    name: str
    title: str  # with a placeholder for the size
    unit: str
    sizes: tuple[int, int]
    prepared: Callable[[Bench, int], contextlib.AbstractContextManager[Measure]]
    peer: str | None = None
    ratio_max: float | None = None  # the target at the large size, as a ratio to the peer
    needs_delay: bool = False

    def key(self, size: int) -> str:
        return f"tools_{self.name}_{size}"


@dataclass(frozen=True, slots=True)
class Finished:
    """A command that has exited with status 0. Its CPU time includes all threads, in user and in kernel mode."""

    output: bytes
    cpu_s: float
    wall_s: float


def run(command: Sequence[str], stdin: Path | None = None, *, build: Path | None = None) -> Finished:
    """Run and time a command whose output goes to a pipe. A Python command imports kbroker from `build`."""
    with open(stdin or os.devnull, "rb") as source:
        cpu_before, began = _children_cpu_s(), time.monotonic()
        done = subprocess.run(
            command,
            stdin=source,
            capture_output=True,
            cwd=build,
            env=environment(build),
            timeout=COMMAND_S_MAX,
        )
        finished = Finished(done.stdout, _children_cpu_s() - cpu_before, time.monotonic() - began)
    if done.returncode:
        reason = done.stderr.decode(errors="replace")[-1000:]
        raise RuntimeError(f"the command exited with status {done.returncode}: {reason}")
    return finished


def run_kbroker(
    bench: Bench, tool: str, *arguments: str, stdin: Path | None = None, module: str = "kbroker"
) -> Finished:
    """Run a command of the build that `tool` names."""
    return run([bench.kbroker_python, "-m", module, *arguments], stdin, build=bench.builds[tool])


def environment(build: Path | None) -> dict[str, str]:
    """Return our environment without the user's Python options, clusters, logins and HTTP proxy."""
    kept = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("PYTHON", "KBROKER_", "KAFKA_", "KCAT_"))
    }
    kept |= {"KBROKER_PROFILE": "", "KCAT_CONFIG": os.devnull, "no_proxy": "127.0.0.1"}
    return kept | ({"PYTHONPATH": str(build)} if build else {})


def bootstrap(broker: Peer) -> str:
    return f"127.0.0.1:{broker.plain.port}"


def expect(what: str, expected: object, found: object) -> None:
    """Fail the operation unless its result is the expected one."""
    if expected != found:
        raise RuntimeError(f"wrong {what}: expected {expected!r:.200}, found {found!r:.200}")


def _children_cpu_s() -> float:
    """Return the CPU time of the child processes that have ended, which excludes a running broker."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime

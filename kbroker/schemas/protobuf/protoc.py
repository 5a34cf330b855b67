"""Compile .proto files.

protoc runs in a child process because it needs a working directory, writes to stderr and can crash.
"""

from __future__ import annotations

import atexit
import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping
from pathlib import Path

from kbroker.schemas.errors import InvalidSchema, ParserFailed, SchemaTooLarge
from kbroker.schemas.limits import PARSER_SECONDS_MAX
from kbroker.schemas.protobuf.protoc_process import FILE_BYTES_MAX, MEMORY_BYTES_MAX, OUT_OF_MEMORY

ERRORS_SHOWN_MAX = 3
_ERROR_BYTES_MAX = 64 * 1024
# Keep this module's own suffix, which is .pyc if kbroker is installed as bytecode only.
_SCRIPT = Path(__file__).with_stem("protoc_process")

Process = subprocess.Popen[bytes]


class Protoc:
    """Runs protoc in child processes.

    A call reuses the idle process or starts a new one, so calls do not wait for each other.
    """

    def __init__(self, seconds_max: int = PARSER_SECONDS_MAX) -> None:
        self._seconds_max = seconds_max
        self._lock = threading.Lock()
        self._idle: Process | None = None

    def compile(self, root: str, texts: Mapping[str, bytes], descriptors: bytes) -> bytes:
        """Return the serialized FileDescriptorSet of `root` and all its imports.

        Each input file is in `texts` or in `descriptors`, a serialized FileDescriptorSet. The keys of `texts` become
        file paths, so they must not come from a user.
        """
        arguments = ["protoc", "-Itexts", "--descriptor_set_out=out", "--include_imports", f"texts/{root}"]
        try:
            with tempfile.TemporaryDirectory(prefix="kbroker-protoc-") as name:
                folder = Path(name)
                for path, text in texts.items():
                    (folder / "texts" / path).parent.mkdir(parents=True, exist_ok=True)
                    (folder / "texts" / path).write_bytes(text)
                if descriptors:
                    (folder / "in").write_bytes(descriptors)
                    arguments.append("--descriptor_set_in=in")
                if self._run(json.dumps([name, self._seconds_max, arguments]).encode() + b"\n"):
                    return (folder / "out").read_bytes()
                if (folder / "out").exists() and (folder / "out").stat().st_size >= FILE_BYTES_MAX:
                    raise SchemaTooLarge(
                        f"the schema's descriptors have more than {FILE_BYTES_MAX >> 20} MiB"
                    )
                with (folder / "errors").open("rb") as errors:
                    raise InvalidSchema(_first_errors(errors.read(_ERROR_BYTES_MAX)))
        except OSError as error:
            raise ParserFailed(
                f"cannot run protoc, which needs a subprocess and a temporary directory (set TMPDIR): {error}"
            ) from None

    def close(self) -> None:
        if process := self._exchange(None):
            _end(process)

    def forget(self) -> None:
        """Reset the state in a forked child, because the idle protoc process still belongs to the parent."""
        self._lock = threading.Lock()
        self._idle = None

    def _run(self, job: bytes) -> bool:
        process = self._exchange(None)
        response = _ask(process, job) if process else b""
        # The idle process may have exited because of its idle timeout. Retry in a new process, unless the job timed
        # out.
        if process is None or (not response and _end(process) != -signal.SIGALRM):
            process = _start()
            response = _ask(process, job)
        if response:
            if spare := self._exchange(process):
                _end(spare)
            return response == b"0\n"
        status = _end(process)
        if status == -signal.SIGALRM:
            raise SchemaTooLarge(f"protoc took more than {self._seconds_max} s to compile the schema")
        if status in (OUT_OF_MEMORY, -signal.SIGABRT, -signal.SIGSEGV):
            raise SchemaTooLarge(
                f"protoc crashed on the schema, or needed more than {MEMORY_BYTES_MAX >> 20} MiB for it"
            )
        raise ParserFailed(f"protoc exited with status {status}")

    def _exchange(self, process: Process | None) -> Process | None:
        with self._lock:
            process, self._idle = self._idle, process
        return process


def _start() -> Process:
    paths = [os.path.abspath(each) for each in sys.path]
    return subprocess.Popen(
        [sys.executable, "-I", "-S", _SCRIPT, *paths],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,  # keeps Ctrl-C in the terminal from reaching the child
    )


def _ask(process: Process, job: bytes) -> bytes:
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        process.stdin.write(job)
        process.stdin.flush()
    except BrokenPipeError:
        return b""
    return process.stdout.readline()


def _end(process: Process) -> int:
    for pipe in (process.stdin, process.stdout):
        assert pipe is not None
        with contextlib.suppress(BrokenPipeError):
            pipe.close()
    try:
        return process.wait(1)
    except subprocess.TimeoutExpired:  # the child sees no EOF if a fork of this process holds the pipe open
        process.kill()
        return process.wait()


def _first_errors(output: bytes) -> str:
    lines = output.decode(errors="replace").splitlines()
    errors = [
        line[:300]
        for line in lines
        if ".proto:" in line
        and "warning:" not in line.lower()
        and "or had errors" not in line
        and "No edition or" not in line
    ]
    # protoc reports errors in an input descriptor as log lines, which start with "E".
    logged = [line.partition("] ")[2][:300] for line in lines if line.startswith("E")]
    return " ".join((errors or logged)[:ERRORS_SHOWN_MAX]) or "protoc rejected the schema"


# A shared instance, because starting a process takes about 100 ms and compiling a small file takes only a few ms.
PROTOC = Protoc()
atexit.register(PROTOC.close)
os.register_at_fork(after_in_child=PROTOC.forget)

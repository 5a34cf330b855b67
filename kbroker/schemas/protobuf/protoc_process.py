"""Run protoc in a process of its own. This script imports nothing of kbroker; its arguments are the parent's sys.path.

Each line on stdin is a job in JSON: a folder, a limit in seconds and protoc's arguments. The answer is a line with the
exit status. The process ends when stdin closes, and when it has been idle for a while.
"""

from __future__ import annotations

import json
import os
import select
import signal
import sys

IDLE_SECONDS_MAX = 60


def serve() -> None:
    sys.path[:] = sys.argv[1:]
    from grpc_tools import _protoc_compiler  # type: ignore[import-untyped]

    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    while select.select([sys.stdin], [], [], IDLE_SECONDS_MAX)[0] and (line := sys.stdin.readline()):
        folder, seconds_max, arguments = json.loads(line)
        os.chdir(folder)
        with open("errors", "wb") as errors:
            os.dup2(errors.fileno(), sys.stderr.fileno())
        signal.alarm(seconds_max)  # ends the process, also inside protoc
        status = _protoc_compiler.run_main([each.encode() for each in arguments])
        signal.alarm(0)
        os.write(sys.stdout.fileno(), b"%d\n" % status)


if __name__ == "__main__":
    serve()

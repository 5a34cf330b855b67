"""The child process that matches ECMA 262 patterns. It imports nothing from kbroker.

Its arguments are the parent's sys.path. Each line on stdin is a job in JSON: a pattern, a text and a limit in CPU
seconds. The reply is a line of JSON with the result and the seconds used. The result is null if the pattern is invalid.
SIGVTALRM kills the process at the limit, and the process exits when stdin closes.
"""

from __future__ import annotations

import contextlib
import json
import os
import resource
import signal
import sys
from functools import lru_cache, partial

MEMORY_BYTES_MAX = 512 << 20  # backtracking keeps a stack, which grows with the text and with counted repeats
PATTERNS_KEPT_MAX = 500


def serve() -> None:
    sys.path[:] = sys.argv[1:]
    import regress

    for kind, limit in ((resource.RLIMIT_DATA, MEMORY_BYTES_MAX), (resource.RLIMIT_CORE, 0)):
        # The current limit may already be lower, or the platform may not support this limit.
        with contextlib.suppress(ValueError, OSError):
            resource.setrlimit(kind, (limit, limit))
    signal.signal(signal.SIGVTALRM, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    # JSON Schema recommends the flag "u", which enables \p{L} and makes a dot match a complete code point.
    compiled = lru_cache(PATTERNS_KEPT_MAX)(partial(regress.Regex, flags="u"))
    for line in sys.stdin.buffer:
        pattern, text, seconds_max = json.loads(line)
        began = _seconds_used()
        signal.setitimer(signal.ITIMER_VIRTUAL, seconds_max)
        try:
            result = compiled(_well_formed(pattern)).find(_well_formed(text)) is not None
        except regress.RegressError:
            result = None
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        os.write(sys.stdout.fileno(), json.dumps([result, _seconds_used() - began]).encode() + b"\n")


def _well_formed(text: str) -> str:
    """Replace unpaired surrogates, which JSON allows and Rust's strings cannot hold."""
    return text.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace")


def _seconds_used() -> float:
    return resource.getrusage(resource.RUSAGE_SELF).ru_utime


if __name__ == "__main__":
    serve()

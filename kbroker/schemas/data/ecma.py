"""Makes `jsonschema` match patterns by ECMA 262, as the JSON Schema specification requires, within a time limit.

`jsonschema` calls `re.search` for four keywords, and has no option for another engine. Overriding the keywords would
not be enough, because the library drops overrides at a `$ref` into a document with `$schema`. Its modules therefore get
a stand-in for `re`, which behaves as `re` does except inside `ecma_patterns`.

The engine is `regress`. It backtracks in native code, which a signal handler cannot interrupt, so it runs in a child
process that is killed at the limit. The process starts at the first match, and serves all later ones.
"""

from __future__ import annotations

import atexit
import json
import os
import re
import signal
import subprocess
import sys
import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cache, lru_cache
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from kbroker.schemas.data.codec import BadData, short
from kbroker.schemas.errors import MissingLibrary
from kbroker.security.java_patterns import POSIX_CLASSES

# Keep this module's own suffix, which is .pyc if kbroker is installed as bytecode only.
_SCRIPT = Path(__file__).with_stem("ecma_process")
# Matches an escaped punctuation mark such as \_, or a character class that is followed by a hyphen, as in [\w-.].
_LENIENT = re.compile(r"\\([^A-Za-z0-9])|(\\[dDsSwW]|\\[pP]\{[\w=]{1,60}\})-")
# Matches a POSIX class name with an optional hyphen after it, any other escape, or a token that delimits a character class.
_POSIX_TOKEN = re.compile(rf"\\([pP])\{{({'|'.join(POSIX_CLASSES)})\}}(-?)|\\.|&&|[\[\]]", re.DOTALL)
# ECMA 262 has these names too, but for Unicode properties.
_SHARED_NAMES = {"Alpha", "ASCII", "Lower", "Upper"}


class _Engine:
    """Owns the child process."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None

    def search(self, pattern: str, text: str, seconds_max: float) -> tuple[bool | None, float]:
        """Return whether the pattern matches, or None if it is invalid, and the CPU seconds used.

        Raises TimeoutError after `seconds_max`, and BadData if the process fails.
        """
        with self._lock:
            process, reply = self._running(), b""
            assert process.stdin is not None
            assert process.stdout is not None
            try:
                with suppress(BrokenPipeError):
                    process.stdin.write(json.dumps([pattern, text, seconds_max]).encode() + b"\n")
                    process.stdin.flush()
                    reply = process.stdout.readline()
            finally:
                if not reply:  # also after an interruption, so that the next job cannot get this job's reply
                    self.stop()
        if process.returncode == -signal.SIGVTALRM:
            raise TimeoutError
        if not reply:
            raise BadData(
                f"the process that matches the pattern {short(pattern)} ran out of memory or failed"
            )
        result, seconds = json.loads(reply)
        return result, seconds

    def stop(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            with suppress(BrokenPipeError), process:
                process.kill()

    def _running(self) -> subprocess.Popen[bytes]:
        if self._process is None or self._process.poll() is not None:
            self.stop()
            if find_spec("regress") is None:
                raise MissingLibrary("regress")
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", _SCRIPT, *map(os.path.abspath, sys.path)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                start_new_session=True,  # Ctrl-C is for the parent
            )
        return self._process


_engine = _Engine()
atexit.register(_engine.stop)


class _Matching:
    """Matches the patterns of one key or value. All matches share one time limit."""

    def __init__(self, seconds_max: float) -> None:
        self._seconds_max = self._seconds_left = seconds_max

    def search(self, pattern: str, text: str) -> bool:
        try:
            if self._seconds_left <= 0:
                raise TimeoutError
            result, seconds = _engine.search(_strict(pattern), text, self._seconds_left)
        except TimeoutError:
            raise BadData(
                f"checking it takes more than {self._seconds_max:g} s, at the pattern {short(pattern)}"
            ) from None
        self._seconds_left -= seconds
        if result is not None:
            return result
        # Confluent's Java and Python serializers also accept syntax that ECMA 262 does not have, such as (?i) and \A.
        try:
            with warnings.catch_warnings(action="ignore"):
                return re.search(_without_posix(pattern), text, re.ASCII) is not None
        except (re.error, OverflowError):
            raise BadData(
                f"the schema's pattern {short(pattern)} is not a valid ECMA 262 regular expression"
            ) from None


_matching: ContextVar[_Matching | None] = ContextVar("matching", default=None)


class _StandIn:
    """Replaces the module `re` inside `jsonschema`."""

    def search(self, *arguments: Any) -> Any:
        return (_matching.get() or re).search(*arguments)

    def __getattr__(self, name: str) -> Any:
        return getattr(re, name)


@contextmanager
def ecma_patterns(seconds_max: float) -> Iterator[None]:
    """Make validators follow ECMA 262 in this context. They raise BadData after `seconds_max` of matching."""
    _install_stand_in()
    token = _matching.set(_Matching(seconds_max))
    try:
        yield
    finally:
        _matching.reset(token)


@cache
def _install_stand_in() -> None:
    import jsonschema

    # The names of the library's private modules differ between its releases.
    for name, module in list(sys.modules.items()):
        if name.startswith(f"{jsonschema.__name__}._") and vars(module).get("re") is re:
            vars(module)["re"] = _StandIn()


@lru_cache(maxsize=500)
def _strict(pattern: str) -> str:
    """Rewrite two common forms that ECMA 262 allows only without the flag "u", and Java's POSIX class names."""
    if {found[2] for found in _POSIX_TOKEN.finditer(pattern)} - {None, *_SHARED_NAMES}:
        pattern = _without_posix(pattern)
    return _LENIENT.sub(
        lambda found: f"{found[2]}\\x2d" if found[2] else f"\\u{{{ord(found[1]):x}}}", pattern
    )


@lru_cache(maxsize=500)
def _without_posix(pattern: str) -> str:
    """Replace each of Java's POSIX class names with its ASCII characters, in a syntax that both engines read.

    A pattern with Java's nested classes or intersections is left invalid, because both engines would misread it.
    """
    parts: list[str] = []
    end, is_in_class = 0, False
    for found in _POSIX_TOKEN.finditer(pattern):
        if is_in_class and found[0] in ("[", "&&"):
            return pattern
        is_in_class = found[0] == "[" or (is_in_class and found[0] != "]")
        if found[2]:
            is_negated, member = found[1] == "P", re.compile(f"[{POSIX_CLASSES[found[2]]}]", re.ASCII)
            codes = (code for code in range(128) if bool(member.match(chr(code))) != is_negated)
            members = "".join(f"\\x{code:02x}" for code in codes) + "\\x80-\U0010ffff" * is_negated
            text = members + "\\x2d" * bool(found[3]) if is_in_class else f"[{members}]{found[3]}"
            parts += pattern[end : found.start()], text
            end = found.end()
    return "".join(parts) + pattern[end:]

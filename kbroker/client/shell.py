"""Commands as text that a person can paste into bash or zsh."""

from __future__ import annotations

import shlex
from collections.abc import Iterable


def shell_line(words: Iterable[str]) -> str:
    """Return a printable line from which a shell reads exactly these words."""
    return " ".join(map(_quoted, words))


def _quoted(word: str) -> str:
    """Return a word for a shell. A terminal obeys pasted control characters even in quotes, so they are escaped."""
    if word.isprintable() and not word.startswith("="):  # zsh replaces =ls by the path of ls
        return shlex.quote(word)
    escaped = (
        each
        if each.isprintable() and each not in "'\\!"
        else "".join(f"\\{byte:03o}" for byte in each.encode(errors="surrogateescape"))
        for each in word
    )
    return "$'" + "".join(escaped) + "'"

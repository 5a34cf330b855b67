"""Counts and numbers of bytes as people read them."""

from __future__ import annotations

_UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


def size_text(size_bytes: int) -> str:
    """A number of bytes for a person: 12 B, 3.4 MiB."""
    power = min(max(size_bytes.bit_length() - 1, 0) // 10, len(_UNITS) - 1)
    return f"{size_bytes / 1024**power:.{min(power, 1)}f} {_UNITS[power]}"


def counted(count: int, noun: str) -> str:
    """Return "1 topic" or "2 topics"."""
    return f"{count:,} {noun}{'s' * (count != 1)}"

"""Format counts, byte sizes and durations for people to read."""

from __future__ import annotations

_UNITS = ("B", "KiB", "MiB", "GiB", "TiB")
_SPANS = ((86_400, "d"), (3_600, "h"), (60, "min"), (1, "s"))


def size_text(size_bytes: int) -> str:
    """Format a number of bytes, for example as "12 B" or "3.4 MiB"."""
    power = min(max(size_bytes.bit_length() - 1, 0) // 10, len(_UNITS) - 1)
    return f"{size_bytes / 1024**power:.{min(power, 1)}f} {_UNITS[power]}"


def duration_text(duration_ms: int) -> str:
    """Return a duration in its two largest units: 3 h 5 min, 1.5 s, 200 ms."""
    if 0 < duration_ms < 1_000:
        return f"{duration_ms} ms"
    if duration_ms < 60_000:
        return f"{max(duration_ms, 0) / 1000:.3g} s"
    left = round(duration_ms / 1000)
    parts: list[tuple[int, str]] = []
    for length, unit in _SPANS:
        if left >= length or parts:
            parts.append((left // length, unit))
            left %= length
    return " ".join(f"{count:,} {unit}" for count, unit in parts[:2] if count)


def counted(count: int, noun: str) -> str:
    """Return "1 topic" or "2 topics"."""
    return f"{count:,} {noun}{'s' * (count != 1)}"

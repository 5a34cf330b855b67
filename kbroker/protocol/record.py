"""The `Record` type. It is separate from `records`, so that code which only uses decoded records imports no codec."""

from __future__ import annotations

from typing import NamedTuple


class Record(NamedTuple):
    """A decoded record. In `build_batch`, a negative `offset` means the offset after the previous record."""

    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...] = ()


class BinaryName(str):
    """A header name that is not UTF-8. Its text has replacement characters, and a copy of the record gets `raw`."""

    raw: bytes


def name_bytes(name: str) -> bytes:
    """Return a header name as it is stored."""
    return name.raw if type(name) is BinaryName else name.encode()


def binary_name(raw: bytes, errors: str = "replace") -> str:
    """Return the header name that is stored as `raw`. `errors` is the `bytes.decode` error handler for its text."""
    name = BinaryName(raw.decode("utf-8", errors))
    name.raw = raw
    return name

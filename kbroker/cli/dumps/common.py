"""Helpers that the dumpers share, for parsing file names, reporting damage and printing values safely on a terminal."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache
from typing import BinaryIO

# The size limit for files that are read into memory at once: checkpoints, producer snapshots and transaction
# indexes. These files are normally small, so a larger file is reported as damaged.
SMALL_FILE_BYTES_MAX = 64 * 1024 * 1024

# The suffixes that a segment's files have temporarily, during deletion or compaction.
WORK_SUFFIXES = (".deleted", ".cleaned", ".swap")

_TIME_END_MS = 253_402_300_800_000  # the year 10000, where datetime ends


class Damage(str):
    """An output line that reports corrupt or unexpected content in the file."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Depth:
    """Level of detail at which a dumper shows and checks records."""

    records: bool = False  # decode and show each record
    data: bool = False  # also show each record's key, value and headers
    verify: bool = False  # check that the record lengths add up to the batch size, and show only damage


Dump = Callable[[str, Depth], Iterator[str]]


def plain_name(path: str) -> str:
    name = os.path.basename(path)
    for suffix in WORK_SUFFIXES:
        name = name.removesuffix(suffix)
    return name


def base_offset_of(path: str) -> int:
    """Return the base offset in a file's name, or 0 if the name is not an offset."""
    return max(parse_number(os.path.splitext(plain_name(path))[0]) or 0, 0)


def size_of(file: BinaryIO) -> int:
    return os.fstat(file.fileno()).st_size


def read_small(path: str) -> bytes | Damage:
    with open(path, "rb") as file:
        data = file.read(SMALL_FILE_BYTES_MAX + 1)
    if len(data) > SMALL_FILE_BYTES_MAX:
        return Damage(f"position=0: more than {SMALL_FILE_BYTES_MAX} bytes")
    return data


def parse_number(text: str) -> int | None:
    """Parse a decimal integer of up to 20 digits, the length of a segment's name. Return None for any other text."""
    digits = text.removeprefix("-")
    return int(text) if digits.isascii() and digits.isdigit() and len(digits) <= 20 else None


def time_text(timestamp: int) -> str:
    if not 0 <= timestamp < _TIME_END_MS:
        return str(timestamp)
    return f"{timestamp}({_second_text(timestamp // 1000)}.{timestamp % 1000:03}Z)"


@lru_cache(maxsize=16)  # neighboring records usually have timestamps in the same second
def _second_text(seconds: int) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat().removesuffix("+00:00")


def length_text(data: bytes | None) -> str:
    return "null" if data is None else f"{len(data)}B"


def data_text(data: bytes | None) -> str:
    """Return printable UTF-8 data as text and any other data as hex, so that no control character reaches a terminal."""
    if data is None:
        return "null"
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return f"0x{data.hex()}"
    return shown(text) if text.isprintable() else f"0x{data.hex()}"


def shown(text: str) -> str:
    """Return `text` with unprintable characters escaped. It is quoted if it is empty, or has spaces or escapes."""
    if not text.isprintable():
        return ascii(text)
    return text if text and " " not in text else f"'{text}'"

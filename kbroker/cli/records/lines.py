"""Reads stdin line by line or as a whole. A daemon thread does the blocking reads, so that Ctrl-C exits immediately."""

from __future__ import annotations

import asyncio
import errno
import os
import select
import threading
from codecs import BOM_UTF8
from collections.abc import AsyncIterator, Callable

from kbroker.cli.records.stream import Utf8
from kbroker.client.errors import ClientError

# The maximum size of a chunk of input. Its records usually fit into one batch, which brokers limit to 1 MiB by default.
CHUNK_BYTES = 640 << 10
# After a read of at least BULK_READ_BYTES, wait up to REFILL_MS for the writer to refill the pipe. Joining raw
# input into larger chunks is cheaper than merging records after they are encoded.
BULK_READ_BYTES, REFILL_MS = 4 << 10, 2
# The reader thread pauses when this many chunks are waiting to be processed.
CHUNKS_MAX = 4
# The maximum line length. A line must fit into one request, and Kafka's socket.request.max.bytes defaults to 100 MiB.
LINE_BYTES_MAX = (100 << 20) - (64 << 10)


class LineTooLong(ClientError):
    """An input line is too long for a Produce request."""

    def __init__(self, line: int) -> None:
        super().__init__(f"line {line} is longer than the maximum request size ({LINE_BYTES_MAX >> 20} MB)")
        self.line = line


async def read_lines(
    fd: int, *, raw: bool = False, wanted_bytes: Callable[[], int] = lambda: 0
) -> AsyncIterator[tuple[list[bytes], int]]:
    """Yield lists of lines without their line endings, each with its size in bytes, counting one for each line ending.

    Chunks that have already been read are joined until they have `wanted_bytes()`. No line waits for later input.

    Lines may end in LF or CRLF, or in CR if the input contains no LF. The last line needs no ending. A byte-order
    mark is removed from the start of any line, because concatenated files contain several. With `raw`, lines are
    split at LF and no other byte is changed.
    """
    text = None if raw else Utf8()
    pieces: list[bytes] = []  # the parts of the current, incomplete line
    size = number = 0
    async for chunk in _read_chunks(fd, wanted_bytes):
        piece = chunk if text is None else text.feed(chunk)
        pieces.append(piece)
        size += len(piece)
        if b"\n" in piece:
            lines = split(b"".join(pieces), raw=raw)
            pieces = [lines.pop()]
            size, number = len(pieces[0]), number + len(lines)
            yield lines, _size_of(lines)
        if size > LINE_BYTES_MAX:
            raise LineTooLong(number + 1)
    if text is not None:
        pieces.append(text.feed(b"", last=True))
    lines = split(b"".join(pieces), raw=raw)
    if text is not None:
        last = lines[-1].removesuffix(b"\r")
        lines[-1:] = [last] if number or len(lines) > 1 else last.split(b"\r")
    if not lines[-1]:
        lines.pop()  # the input is empty or ends with a line break
    if lines:
        yield lines, _size_of(lines)


async def read_whole(fd: int) -> bytes:
    """Read to the end of the file. Raises OSError if the content is too large for a Produce request."""
    whole = bytearray()
    async for chunk in _read_chunks(fd):
        whole += chunk
        check_size(len(whole))
    return bytes(whole)


def check_size(size_bytes: int) -> None:
    """Raise OSError for a file that is too large for one record."""
    if size_bytes > LINE_BYTES_MAX:
        raise OSError(errno.EFBIG, f"it is larger than the maximum request size ({LINE_BYTES_MAX >> 20} MB)")


def split(data: bytes, *, raw: bool) -> list[bytes]:
    """Split `data` into lines. The last item is the text after the final line break, and may be empty."""
    if raw:
        return data.split(b"\n")
    # A search for one byte is many times faster than a search for several, so it comes first.
    if b"\r" in data:
        data = data.replace(b"\r\n", b"\n")
    lines = data.split(b"\n")
    if BOM_UTF8[:1] in data and BOM_UTF8 in data:
        lines = [line.removeprefix(BOM_UTF8) for line in lines]
    return lines


def _size_of(lines: list[bytes]) -> int:
    return sum(map(len, lines)) + len(lines)


async def _read_chunks(fd: int, wanted_bytes: Callable[[], int] = lambda: 0) -> AsyncIterator[bytes]:
    loop = asyncio.get_running_loop()
    chunks: asyncio.Queue[bytes | Exception] = asyncio.Queue()
    room = threading.Semaphore(CHUNKS_MAX)
    left = threading.Event()
    # The thread gets its own descriptor, because it can outlive this generator, and `fd` may then be closed and reused.
    duplicate = os.dup(fd)

    def put(chunk: bytes | Exception) -> None:
        if not loop.is_closed():
            loop.call_soon_threadsafe(chunks.put_nowait, chunk)

    def read() -> None:
        try:
            while room.acquire() and not left.is_set():
                chunk = _read_some(duplicate)
                put(chunk)
                if not chunk:
                    return
        except RuntimeError:
            return  # the event loop is closed, so nothing is waiting for the input
        except Exception as error:  # noqa: BLE001 - pass any error on, or the consumer would wait forever
            put(error)
        finally:
            os.close(duplicate)

    threading.Thread(target=read, name="stdin", daemon=True).start()
    try:
        pieces: list[bytes] = []
        while True:
            chunk = await chunks.get()
            room.release()
            if isinstance(chunk, Exception) or not chunk:
                break
            pieces.append(chunk)
            if chunks.empty() or sum(map(len, pieces)) >= wanted_bytes():
                joined, pieces = b"".join(pieces), []
                yield joined
        if pieces:
            yield b"".join(pieces)
        if isinstance(chunk, Exception):
            raise chunk
    finally:
        left.set()
        room.release()


def _read_some(fd: int) -> bytes:
    """Read up to CHUNK_BYTES, blocking only until some input is available.

    Several reads may be joined, because a pipe returns at most 64 KiB at a time by default.
    """
    chunk = os.read(fd, CHUNK_BYTES)
    if not chunk or len(chunk) >= CHUNK_BYTES // 2:
        return chunk
    pieces, size = [chunk], len(chunk)
    more = select.poll()  # `select.select` cannot handle descriptors above 1023
    more.register(fd, select.POLLIN)
    while size < CHUNK_BYTES and more.poll(REFILL_MS if len(chunk) >= BULK_READ_BYTES else 0):
        chunk = os.read(fd, CHUNK_BYTES - size)
        if not chunk:
            break  # end of file, which the next call will see again
        pieces.append(chunk)
        size += len(chunk)
    return b"".join(pieces)

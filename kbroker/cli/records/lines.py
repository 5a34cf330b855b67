"""Lines of stdin in chunks as they come, or a whole file. A daemon thread reads, so that Ctrl-C need not wait."""

from __future__ import annotations

import asyncio
import errno
import os
import select
import threading
from codecs import BOM_UTF8
from collections.abc import AsyncIterator

from kbroker.cli.records.stream import Utf8
from kbroker.client.errors import ClientError

# Bytes that are taken together. Their records mostly fit into one batch, of which brokers take 1 MiB by default.
CHUNK_BYTES = 640 << 10
# After a read of this size, the writer gets a moment to refill its pipe: bytes are cheaper to join than encoded records.
BULK_READ_BYTES, REFILL_MS = 4 << 10, 2
# Chunks read and not yet taken; beyond it reading waits.
CHUNKS_MAX = 4
# A line may not be longer: it must fit into a request. Kafka's socket.request.max.bytes is 100 MiB.
LINE_BYTES_MAX = (100 << 20) - (64 << 10)


class LineTooLong(ClientError):
    """A line that fits into no request."""

    def __init__(self, line: int) -> None:
        super().__init__(f"line {line} is longer than the maximum request size ({LINE_BYTES_MAX >> 20} MB)")
        self.line = line


async def read_lines(fd: int, *, raw: bool = False) -> AsyncIterator[tuple[list[bytes], bool]]:
    """Lists of lines without their ends, and whether more is there already. The last line may lack its end.

    Lines are text, whose ends may be Windows' (or old Macs', where there is no other) and which may have a byte-order mark
    before them: where files were joined, others than the first too. If `raw`, every byte but \\n is part of a line.
    """
    text = None if raw else Utf8()
    pieces: list[bytes] = []  # of a line whose end has not come
    size = number = 0
    async for chunk, more in _read_chunks(fd):
        piece = chunk if text is None else text.feed(chunk)
        pieces.append(piece)
        size += len(piece)
        if b"\n" in piece:
            lines = split(b"".join(pieces), raw=raw)
            pieces = [lines.pop()]
            size, number = len(pieces[0]), number + len(lines)
            yield lines, more
        if size > LINE_BYTES_MAX:
            raise LineTooLong(number + 1)
    if text is not None:
        pieces.append(text.feed(b"", last=True))
    lines = split(b"".join(pieces), raw=raw)
    if text is not None:
        last = lines[-1].removesuffix(b"\r")
        lines[-1:] = [last] if number or len(lines) > 1 else last.split(b"\r")
    if not lines[-1]:
        lines.pop()  # nothing follows the last end
    if lines:
        yield lines, False


async def read_whole(fd: int) -> bytes:
    """Return all bytes up to the end of the file. OSError if they fit into no request."""
    whole = bytearray()
    async for chunk, _ in _read_chunks(fd):
        whole += chunk
        check_size(len(whole))
    return bytes(whole)


def check_size(size_bytes: int) -> None:
    """Raise OSError for a file that is too large for one record."""
    if size_bytes > LINE_BYTES_MAX:
        raise OSError(errno.EFBIG, f"it is larger than the maximum request size ({LINE_BYTES_MAX >> 20} MB)")


def split(data: bytes, *, raw: bool) -> list[bytes]:
    """The lines in `data`, and what follows the last one's end."""
    if raw:
        return data.split(b"\n")
    if b"\r\n" in data:
        data = data.replace(b"\r\n", b"\n")
    lines = data.split(b"\n")
    if BOM_UTF8 in data:
        lines = [line.removeprefix(BOM_UTF8) for line in lines]
    return lines


async def _read_chunks(fd: int) -> AsyncIterator[tuple[bytes, bool]]:
    loop = asyncio.get_running_loop()
    chunks: asyncio.Queue[bytes | Exception] = asyncio.Queue()
    room = threading.Semaphore(CHUNKS_MAX)
    left = threading.Event()
    # The thread can outlive its consumer, and by then another file may have the number `fd`.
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
            return  # the loop is closed: nobody listens any more
        except Exception as error:  # noqa: BLE001 - whoever waits for lines must hear of it, or waits for ever
            put(error)
        finally:
            os.close(duplicate)

    threading.Thread(target=read, name="stdin", daemon=True).start()
    try:
        while True:
            chunk = await chunks.get()
            room.release()
            if isinstance(chunk, Exception):
                raise chunk
            if not chunk:
                return
            yield chunk, not chunks.empty()
    finally:
        left.set()
        room.release()


def _read_some(fd: int) -> bytes:
    """Read what is available, up to CHUNK_BYTES; block only while there is nothing. Pipes give 64 KiB at a time."""
    chunk = os.read(fd, CHUNK_BYTES)
    if not chunk or len(chunk) >= CHUNK_BYTES // 2:
        return chunk
    pieces, size = [chunk], len(chunk)
    more = select.poll()  # `select.select` takes no descriptor above 1,023
    more.register(fd, select.POLLIN)
    while size < CHUNK_BYTES and more.poll(REFILL_MS if len(chunk) >= BULK_READ_BYTES else 0):
        chunk = os.read(fd, CHUNK_BYTES - size)
        if not chunk:
            break  # the next read says so again
        pieces.append(chunk)
        size += len(chunk)
    return b"".join(pieces)

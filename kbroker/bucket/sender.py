"""`Sender`: writes the chunks, packs and indexes of one upload, several at a time and within a limit of memory."""

from __future__ import annotations

from functools import partial
from mmap import mmap

from kbroker.bucket import layout, rows
from kbroker.bucket.layout import Extent, Index
from kbroker.bucket.pieces import Piece
from kbroker.bucket.store import Bucket
from kbroker.cooperative import Resume, Steps
from kbroker.seams import Buffer, Random, Threads

REQUESTS_MAX = 8
# Bytes in requests. The piece that is being read and the open pack come on top.
SENDING_BYTES_MAX = 16 << 20
PACK_BYTES_MAX = 4 << 20


class Sender:
    """Names each object at once, and stores it later. After a failed request the methods raise its error."""

    def __init__(self, bucket: Bucket, number: int, *, threads: Threads, random: Random) -> None:
        self._bucket = bucket
        self._number = number
        self._threads = threads
        self._random = random
        self._sending: dict[str, int] = {}  # sizes by name
        self._error: BaseException | None = None
        self._waiting: Resume | None = None  # for the end of a request
        self._pack: tuple[str, mmap] | None = None
        self.unstored: set[str] = set()  # named, and not known to be in the bucket
        self.witness = ""  # an object that is stored

    def chunk(self, piece: Piece) -> Steps[Extent]:
        """Send a piece as an object of its own."""
        name = layout.data_name(self._number, self._random.getrandbits(64), "chunk")
        yield from self._send(name, piece.data)
        return Extent(name, 0, len(piece.data), piece.crc, piece.base, piece.end, piece.is_dense)

    def pack(self, piece: Piece) -> Steps[Extent]:
        """Put a small piece into the open pack."""
        size = len(piece.data)
        if self._pack is not None and self._pack[1].tell() + size > len(self._pack[1]):
            yield from self._send_pack()
        if self._pack is None:
            name = layout.data_name(self._number, self._random.getrandbits(64), "pack")
            self._pack = name, mmap(-1, max(PACK_BYTES_MAX, rows.CHUNK_BYTES_MIN))
            self.unstored.add(name)
        name, buffer = self._pack
        buffer.write(piece.data)
        return Extent(name, buffer.tell() - size, size, piece.crc, piece.base, piece.end, piece.is_dense)

    def index(self, extents: tuple[Extent, ...]) -> Steps[Index]:
        """Return the index of some chunks, once it is stored and they are."""
        name = layout.data_name(self._number, self._random.getrandbits(64), "index")
        index, data = layout.encode_index(name, extents)
        yield from self._send(name, data)
        yield from self.drain()
        self._check()
        return index

    def finish(self) -> Steps[None]:
        """Store the open pack, and wait for all requests."""
        yield from self._send_pack()
        yield from self.drain()
        self._check()

    def drain(self) -> Steps[None]:
        """Wait until no request is under way. Raises no error."""
        while self._sending:
            yield self._next_end

    def _send_pack(self) -> Steps[None]:
        if self._pack is not None:
            (name, buffer), self._pack = self._pack, None
            yield from self._send(name, memoryview(buffer)[: buffer.tell()])

    def _send(self, name: str, data: Buffer) -> Steps[None]:
        sending = self._sending
        while sending and (
            len(sending) >= REQUESTS_MAX or sum(sending.values()) + len(data) > SENDING_BYTES_MAX
        ):
            yield self._next_end
        self._check()
        sending[name] = len(data)
        self.unstored.add(name)
        self._threads.run(partial(self._bucket.put, name, data), partial(self._sent, name))

    def _next_end(self, resume: Resume) -> None:
        self._waiting = resume

    def _sent(self, name: str, result: None, error: BaseException | None) -> None:
        del self._sending[name]
        if error is None:
            self.unstored.discard(name)
            self.witness = name
        self._error = self._error or error
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            waiting(None, None)

    def _check(self) -> None:
        if self._error is not None:
            raise self._error

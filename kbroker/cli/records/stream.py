"""Bytes of stdin as UTF-8, piece by piece. Values may be any bytes: refused is only what surely is no lines of text."""

from __future__ import annotations

from codecs import (
    BOM_UTF16_BE,
    BOM_UTF16_LE,
    BOM_UTF32_BE,
    BOM_UTF32_LE,
    IncrementalDecoder,
    getincrementaldecoder,
)

from kbroker.client.errors import ClientError

# The first bytes tell the encoding; a line's end settles it earlier.
HEAD_BYTES = 6
# UTF-16 without a mark is known by the zeros beside Latin letters in as many bytes, or in fewer if there are no more.
LOOKED_AT_BYTES = 64

_UTF32 = (BOM_UTF32_LE, BOM_UTF32_BE)
_UTF16 = {BOM_UTF16_LE: "utf-16-le", BOM_UTF16_BE: "utf-16-be"}
_COMPRESSED = {
    b"\x1f\x8b\x08": "compressed. Decompress it with `gzip -dc FILE`",
    b"\x28\xb5\x2f\xfd": "compressed. Decompress it with `zstd -dc FILE`",
    b"\xfd7zXZ\0": "compressed. Decompress it with `xz -dc FILE`",
    b"PK\x03\x04": "a ZIP archive or a workbook. Save its contents as text",
}


class NotText(ClientError):
    """The input is not lines of text."""

    def __init__(self, what: str) -> None:
        others = "--input whole sends it as one record, and --input raw splits the raw bytes into lines"
        super().__init__(f"stdin is {what} ({others})")


class Utf8:
    """Makes UTF-8 of UTF-16 with a byte-order mark, and leaves all else as it is."""

    def __init__(self) -> None:
        self._head: bytes | None = b""  # what came before the encoding was known
        self._decoder: IncrementalDecoder | None = None
        self._taken = 0

    def feed(self, piece: bytes, *, last: bool = False) -> bytes:
        """Return the next piece of the text in UTF-8. NotText if the input is not text."""
        if self._head is not None:
            piece = self._head + piece
            if len(piece) < HEAD_BYTES and b"\n" not in piece and not last:
                self._head = piece
                return b""
            self._head = None
            piece = self._begin(piece)
        if self._decoder is None:
            return piece
        begin = self._taken - len(self._decoder.getstate()[0])  # it keeps half a character
        try:
            text = self._decoder.decode(piece, last)
        except UnicodeDecodeError as error:
            raise NotText(f"damaged UTF-16 at byte {begin + error.start}") from None
        self._taken += len(piece)
        return text.encode()

    def _begin(self, piece: bytes) -> bytes:
        """Learn the encoding; what is left without the mark."""
        if piece.startswith(_UTF32):
            raise NotText("in UTF-32. Save it as UTF-8")
        for start, what in _COMPRESSED.items():
            if piece.startswith(start):
                raise NotText(what)
        for mark, codec in _UTF16.items():
            if piece.startswith(mark):
                self._decoder, self._taken = getincrementaldecoder(codec)(), len(mark)
                return piece[len(mark) :]
        if _looks_like_utf16(piece[:LOOKED_AT_BYTES]):
            raise NotText("in UTF-16 without a byte-order mark. Save it as UTF-8")
        return piece


def _looks_like_utf16(head: bytes) -> bool:
    """Whether every other byte is zero, and no other one."""
    one, other = head[::2], head[1::2]
    return len(head) >= 4 and ((not any(one) and 0 not in other) or (not any(other) and 0 not in one))

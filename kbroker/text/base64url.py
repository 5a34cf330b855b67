"""Decode base64url as Kafka does, with the same result on every Python version.

Python's own base64url decoder is avoided because it could silently change a key's value. From 3.15 on, it warns that it
will drop + and /, and its versions treat text after the padding differently.
"""

from __future__ import annotations

from binascii import a2b_base64

_ALPHABET = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_+/"
_OTHERS = bytes(set(range(256)).difference(_ALPHABET))
_TO_STANDARD = bytes.maketrans(b"-_", b"+/")


def decode(text: str) -> bytes:
    """Return the bytes of a text in either alphabet of RFC 4648, with or without padding.

    Decoding stops at the first =. ASCII characters outside the alphabets, such as line breaks, are skipped. Raises
    ValueError for a non-ASCII character, or for a leftover digit that does not complete a byte."""
    digits = text.encode("ascii").partition(b"=")[0].translate(_TO_STANDARD, _OTHERS)
    return a2b_base64(digits + b"=" * (-len(digits) % 4))

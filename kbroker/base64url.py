"""Decode base64url as Kafka does, with the same result on every Python.

Python's own decoder is not used alone: from 3.15 on it announces that it will drop + and /, and its versions differ in
what they make of text behind the padding. A key would then change its value without an error.
"""

from __future__ import annotations

from binascii import a2b_base64

_ALPHABET = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_+/"
_OTHERS = bytes(set(range(256)).difference(_ALPHABET))
_TO_STANDARD = bytes.maketrans(b"-_", b"+/")


def decode(text: str) -> bytes:
    """Return the bytes of a text in either alphabet of RFC 4648, with or without padding.

    The first = ends the text, and other ASCII characters, such as line breaks, are skipped. ValueError for any other
    character, and for a last digit that makes no byte.
    """
    digits = text.encode("ascii").partition(b"=")[0].translate(_TO_STANDARD, _OTHERS)
    return a2b_base64(digits + b"=" * (-len(digits) % 4))

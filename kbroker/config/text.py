"""Reads and decodes text files that users write, in the encodings that editors commonly save."""

from __future__ import annotations

import json

from kbroker.errors import StartError

# The size limit for a file of users, secrets or JAAS entries. A larger file is probably the wrong file.
FILE_BYTES_MAX = 1 << 20
MIXED_ENCODINGS = "not a text file, or mixes several encodings: save it as UTF-8"
_CHECK_PATH = "Check the path and its permissions"


class FileTooLarge(StartError):
    """A file is larger than its size limit. That many bytes were read before the error was raised."""


def read_text(path: str) -> str:
    """Return the text of a file that an option names. The message of a StartError begins with the path."""
    try:
        return decode_text(read_small(path))
    except ValueError as error:
        raise StartError(f"{path} is {error}") from None


def read_small(path: str, *, bytes_max: int = FILE_BYTES_MAX, hint: str = _CHECK_PATH) -> bytes:
    """Return the bytes of a file that an option names.

    The message of a StartError begins with the path. If the file cannot be read, the message ends with `hint`.
    """
    try:
        with open(path, "rb") as file:
            data = file.read(bytes_max + 1)
    except OSError as error:
        raise StartError(unreadable(path, error, hint)) from None
    if len(data) > bytes_max:
        raise FileTooLarge(f"{path} is larger than {bytes_max >> 20} MiB. Is it the right file?")
    return data


def unreadable(path: str, error: OSError, hint: str = _CHECK_PATH) -> str:
    """Return the message for a file or a folder that cannot be read."""
    return f"{path} cannot be read ({error.strerror}). {hint}"


def decode_text(data: bytes, *, errors: str = "strict", may_quote: bool = True) -> str:
    """Decode UTF-8, UTF-16 or UTF-32, with or without a byte-order mark.

    Anything else raises a ValueError whose message completes the sentence "FILE is ...". `errors` is the codec error
    handler. If `may_quote` is false, the message does not show the invalid byte.
    """
    try:
        text = data.decode(json.detect_encoding(data), errors)
    except UnicodeDecodeError as error:
        if error.encoding != "utf-8":
            raise ValueError(f"invalid {error.encoding.upper()} at byte {error.start}") from None
        line = error.object.count(b"\n", 0, error.start) + 1
        byte = f"byte 0x{error.object[error.start]:02x}" if may_quote else "a byte"
        raise ValueError(
            f"not valid UTF-8 ({byte} in line {line}, possibly Latin-1 or Windows-1252): save it as UTF-8"
        ) from None
    if "\0" in text:  # PowerShell's >> appends UTF-16 to a file of any encoding
        raise ValueError(MIXED_ENCODINGS)
    return text

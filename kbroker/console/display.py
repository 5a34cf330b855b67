"""Times, numbers, names and addresses as pages show them."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from urllib.parse import quote, urlencode

from kbroker.client.decoding.decoded import visible as visible
from kbroker.sizes import duration_text, size_text

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_FIRST_WORDS = (
    "a",
    "an",
    "cannot",
    "invalid",
    "it",
    "its",
    "no",
    "nobody",
    "nothing",
    "only",
    "reads",
    "the",
    "there",
    "this",
    "unknown",
    "without",
    "you",
)


def moment(time_ms: int) -> str:
    """Return a timestamp in UTC, or its number where no calendar has it."""
    if time_ms < 0:
        return "no time"
    try:
        return (
            (_EPOCH + timedelta(milliseconds=time_ms)).isoformat(" ", "milliseconds").removesuffix("+00:00")
        )
    except OverflowError:
        return str(time_ms)


def duration(seconds: float) -> str:
    """Return a time span in its two largest units: 3 h 5 min."""
    return duration_text(1000 * round(seconds))


def number(value: float | None) -> str:
    """Return a count with separators; a rate below ten has one decimal."""
    if value is None:
        return "–"
    if isinstance(value, int):
        return f"{value:,}"
    return f"{value:,.{int(0 < abs(value) < 10)}f}"


def size(size_bytes: int | None) -> str:
    """Return a number of bytes with its unit."""
    return "–" if size_bytes is None else size_text(size_bytes)


def sentence(text: str) -> str:
    """Return a client's message with a full stop, and with a capital unless it may begin with a name."""
    if text.partition(" ")[0] in _FIRST_WORDS:
        text = text[0].upper() + text[1:]
    return text if text.endswith((".", "?")) else f"{text}."


def address(section: str, name: str | None = None, *rest: str | int, **query: object) -> str:
    """Return the address of a page, such as that of ("topics", "orders", "configs"). Empty parameters are left out."""
    kept = {
        key: value for key, value in query.items() if value is not None and value is not False and value != ""
    }
    if name in ("", ".", "..", "-"):  # a browser resolves dots in a path, even escaped ones
        name, kept = "-", kept | {"name": name}
    parts = [section, *([] if name is None else [name]), *rest]
    path = "/" + "/".join(quote(str(part), safe="") for part in parts)
    return f"{path}?{urlencode(kept)}" if kept else path

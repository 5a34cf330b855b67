"""Format times, numbers, messages and URLs for the console's pages."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from urllib.parse import quote, urlencode

from kbroker.client.decoding.decoded import visible as visible
from kbroker.text.sizes import duration_text, size_text

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# The words with which messages begin.
_FIRST_WORDS = re.compile(
    "a|an|another|broker|cannot|checking|client|correct|data|dead|entries|entry|expected|fill|"
    "group|invalid|it|its|line|listener|listeners|login|no|nobody|not|nothing|offset|offsets|only|"
    "partition|processing|reading|reads|received|records|schema|sent|specify|the|"
    "there|these|this|topic|transactional|unknown|unsupported|use|without|you"
)


def moment(time_ms: int) -> str:
    """Format a timestamp in UTC. A timestamp that is too large for a date is shown as a plain number."""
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
    """Format a number with thousands separators. A nonzero float below 10 gets one decimal, and None becomes a dash."""
    if value is None:
        return "–"
    if isinstance(value, int):
        return f"{value:,}"
    return f"{value:,.{int(0 < abs(value) < 10)}f}"


def size(size_bytes: int | None) -> str:
    """Return a number of bytes with its unit."""
    return "–" if size_bytes is None else size_text(size_bytes)


def sentence(text: str) -> str:
    """Turn a client message into a sentence. Only known first words are capitalized, since others may be topic names."""
    if _FIRST_WORDS.fullmatch(text.partition(" ")[0]):
        text = text[0].upper() + text[1:]
    return text if text.endswith((".", "?")) else f"{text}."


def address(section: str, name: str | None = None, *rest: str | int, **query: object) -> str:
    """Build a page's URL from path segments, such as ("topics", "orders", "configs"). Empty query values are omitted."""
    kept = {
        key: value for key, value in query.items() if value is not None and value is not False and value != ""
    }
    # Browsers collapse "." and ".." in a path even if escaped. Pass such names in the query, with "-" as a placeholder.
    if name in ("", ".", "..", "-"):
        name, kept = "-", kept | {"name": name}
    parts = [section, *([] if name is None else [name]), *rest]
    path = "/" + "/".join(quote(str(part), safe="") for part in parts)
    return f"{path}?{urlencode(kept)}" if kept else path

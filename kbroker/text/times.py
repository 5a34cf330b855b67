"""Parse and format times. Users write an age (15m), a timestamp (2026-11-24T10:00:00Z) or a Unix time (@1700000000)."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta

UNITS_MS = {
    "ms": 1,
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1_000),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60_000),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3_600_000),
    **dict.fromkeys(("d", "day", "days"), 86_400_000),
    **dict.fromkeys(("w", "week", "weeks"), 604_800_000),
}
_PART = re.compile(r"([0-9]{1,12}(?:\.[0-9]{1,6})?)\s*([a-z]+)\s*")
_AGO = re.compile(rf"-?((?:{_PART.pattern})+?)(?:ago)?")
# An ISO 8601 duration such as P1D or PT1H30M, as Kafka's consumer group tool accepts. Months are not supported, because
# their length varies.
_ISO_AGO = re.compile(r"-?p((?:[0-9]+[wd])*)(?:t((?:[0-9.]+[hms])+))?")
# A Unix time after an @. Its unit is the one that puts the time between 1973 and 5138. A number that is too small for
# any unit is read as milliseconds, because test records have such timestamps.
_SINCE_1970 = re.compile(r"@([0-9]{1,20})(\.[0-9]*)?")
_TIME_MS_MAX = (1 << 63) - 1
_SECONDS_FROM = 10**8
MILLISECONDS_FROM = 10**11
_FINER_FROM = (
    (10**17, 10**6),
    (10**14, 10**3),
    (MILLISECONDS_FROM, 1),
)  # (smallest value, units per millisecond) for nanoseconds, microseconds and milliseconds


def parse_time(text: str, now_ms: int) -> int:
    """Parse a time, and return it in milliseconds since 1970. Raises ValueError if the format is not recognized."""
    word = text.strip().lower()
    # A bare number is rejected, so that it is not mistaken for a date.
    readers = () if word.isdigit() else (_since_1970, _ago, _of_the_calendar)
    with suppress(ValueError, OverflowError, OSError):  # raised for an invalid or out-of-range date
        for read in readers:
            if (time_ms := read(word, now_ms)) is not None:
                return min(max(time_ms, 0), _TIME_MS_MAX)
    raise ValueError(
        f"{text!r} is not a valid time. Expected a timestamp such as 2026-11-24T10:00:00Z, @SECONDS, or "
        "an age such as 15m (units: s, m, h, d, w)"
    )


def time_text(time_ms: int) -> str:
    """Format a time in UTC with milliseconds, so that `parse_time` returns exactly that time."""
    moment = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=time_ms)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _since_1970(word: str, now_ms: int) -> int | None:
    found = _SINCE_1970.fullmatch(word)
    if found is None:
        return None
    number = int(found[1])
    if found[2] is not None:  # fractional seconds, as `date +%s.%N` prints them
        return number * 1000 + int(float(f"0{found[2]}0") * 1000)
    for least, of_a_ms in _FINER_FROM:
        if number >= least:
            return number // of_a_ms
    return number * 1000 if number >= _SECONDS_FROM else number


def _ago(word: str, now_ms: int) -> int | None:
    iso = _ISO_AGO.fullmatch(word)
    found = _AGO.fullmatch(word if iso is None else (iso[1] or "") + (iso[2] or ""))
    if found is None:
        return None
    parts = [(part[1], UNITS_MS.get(part[2])) for part in _PART.finditer(found[1])]
    if any(unit is None for _, unit in parts):
        return None
    return now_ms - sum(round(float(count) * (unit or 0)) for count, unit in parts)


def _of_the_calendar(word: str, now_ms: int) -> int:
    """Parse a date, a date and time, or a time of day (meaning today). The default time zone is the local one."""
    midnight = datetime.combine(datetime.fromtimestamp(now_ms / 1000).date(), time())  # noqa: DTZ006
    day = re.fullmatch(r"(today|yesterday)(?:\s+(?:at\s+)?([0-9]{1,2}:.*))?", word)
    if day is not None:
        clock = time.fromisoformat((day[2] or "00:00").zfill(5))
        moment = datetime.combine(midnight - timedelta(days=day[1] == "yesterday"), clock)
    elif re.match(r"[0-9]{1,2}:", word):
        moment = datetime.combine(midnight, time.fromisoformat(word.zfill(5)))
    else:
        word = re.sub(r"(?<!\s)\s*(?:utc|gmt|z)$", "+00:00", word)
        word = re.sub(r"(?<!\s)\s+(?=[+-][0-9:]+$)", "", word)
        moment = datetime.fromisoformat(re.sub(r"^([0-9]{4})/([0-9]{2})/", r"\1-\2-", word).upper())
    return int(moment.astimezone(UTC).timestamp() * 1000)

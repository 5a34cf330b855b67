"""Converts between plain numbers and values with units, such as `7d` and `10GiB`, in configs and quotas.

Brokers accept only plain numbers, so the command line and the console convert a value before they send it. The suffix
of a config's name determines its unit. A value that cannot be converted is sent unchanged, and the broker rejects it.

Sizes are binary in every spelling, as in Kafka's documentation and Java's -Xmx: 1GB, 1G and 1GiB are 2^30 bytes.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from kbroker.text.sizes import duration_text, size_text
from kbroker.text.times import UNITS_MS

_UNITS_BYTES = {
    f"{letter}{rest}": 1 << 10 * power
    for power, letter in enumerate(("", "k", "m", "g", "t"))
    for rest in (("", "b", "i", "ib") if letter else ("b",))
}
_PART = re.compile(r"([0-9]{1,19})(?:\.([0-9]{1,6}))? *([A-Za-z]+) *")
# Matches a number such as 1.500, which means one and a half in some countries and fifteen hundred in others.
_AMBIGUOUS = re.compile(r"(?<![0-9.])[1-9][0-9]{0,2}\.[0-9]{3}(?![0-9])")
# Values from this size up, such as Long.MAX_VALUE, mean "no limit" and are shown without a unit.
_SHOWN_MAX = 10**15


class Unit(NamedTuple):
    """The unit of a config's plain number."""

    words: str
    is_duration: bool
    length: int = 1  # the size of one unit, in milliseconds or bytes
    suffix: str = ""

    @property
    def example(self) -> str:
        """A phrase with an example value, for use in messages."""
        return "a duration such as 7d or 1h30m" if self.is_duration else "a size such as 10MiB"


_UNITS_BY_ENDING = {
    (".ms",): Unit("milliseconds", True),
    (".seconds",): Unit("seconds", True, UNITS_MS["s"]),
    (".minutes",): Unit("minutes", True, UNITS_MS["m"]),
    (".hours",): Unit("hours", True, UNITS_MS["h"]),
    (".bytes", ".bytes.max", ".buffer.size"): Unit("bytes", False),
    (".bytes.per.second", ".throttled.rate", "_byte_rate"): Unit("bytes per second", False, suffix="/s"),
}


def unit_of(name: str) -> Unit | None:
    """Return the unit of a config or quota that is a duration or a size."""
    return next((unit for endings, unit in _UNITS_BY_ENDING.items() if name.endswith(endings)), None)


def number_of(name: str, text: str) -> int | None:
    """Return a value with units as the config's plain number. None if it has no units, or none that fit the config."""
    unit = unit_of(name)
    if unit is None or is_ambiguous(text):
        return None
    text = text.strip().removesuffix(unit.suffix)
    parts = list(_PART.finditer(text))
    if "".join(part[0] for part in parts) != text or not parts or (len(parts) > 1 and not unit.is_duration):
        return None
    total = 0
    for whole, decimals, word in (part.groups("") for part in parts):
        factor = (UNITS_MS if unit.is_duration else _UNITS_BYTES).get(word.lower())
        if factor is None or (unit.is_duration and word == "M"):  # 6M may be meant as six months
            return None
        amount, rest = divmod(int(whole + decimals) * factor, 10 ** len(decimals))
        if rest and not amount:  # 0.5ms would become 0, which means something else
            return None
        total += amount
    return None if total % unit.length else total // unit.length


def is_ambiguous(text: str) -> bool:
    """Tell whether a number's dot may be a decimal point or a separator of thousands, as in 1.000."""
    return _AMBIGUOUS.search(text) is not None


def without_units(configs: Mapping[str, str]) -> dict[str, str]:
    """Return the configs with values such as 7d converted to the plain numbers that a broker accepts."""
    return {
        name: text if (number := number_of(name, text)) is None else str(number)
        for name, text in configs.items()
    }


def amount_text(name: str, value: object) -> str | None:
    """Format a config's number with a unit, such as "7 d".

    Return None if the config has no unit, or if the value is not a positive number or means "no limit".
    """
    unit, text = unit_of(name), str(value)
    if unit is None or not re.fullmatch("[0-9]{1,19}", text) or not 0 < int(text) < _SHOWN_MAX:
        return None
    amount = int(text) * unit.length
    return (duration_text(amount) if unit.is_duration else size_text(amount)) + unit.suffix


def with_amount(name: str, value: object) -> str:
    """Return a config's value, and its amount if it has one: "604800000 (7 d)"."""
    amount = amount_text(name, value)
    return str(value) if amount is None else f"{value} ({amount})"

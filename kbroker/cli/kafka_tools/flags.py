"""Parses command-line flags the way Kafka's tools do. Does not contact a cluster.

This uses argparse instead of click, because kafka-configs pairs --entity-type with --entity-name or
--entity-default by their order, which click does not preserve across different options.
"""

from __future__ import annotations

import re
import sys
from argparse import SUPPRESS, Action, ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NoReturn, TypeVar

from kbroker import __version__
from kbroker.cli.common import Failure, check_text
from kbroker.cli.terminal.output import did_you_mean, printable

T = TypeVar("T")

INT16_MAX, INT32_MAX, INT64_MAX = (1 << 15) - 1, (1 << 31) - 1, (1 << 63) - 1

# Matches a hyphen, or a Unicode dash that replaced a hyphen in a command copied from a web page.
_LIKE_A_FLAG = re.compile("[-\u2010-\u2015\u2212]")


class Parser(ArgumentParser):
    """The argument parser for one tool. Invalid arguments raise Failure with a one-line message."""

    def __init__(self, tool: str, description: str) -> None:
        super().__init__(prog=tool, description=description, allow_abbrev=False)
        self._flags = ["--help"]
        self._unsupported: dict[str, str] = {}
        self.flag("--version", action="version", version=f"kbroker {__version__}")

    def flag(self, *names: str, **options: Any) -> None:
        """Declare a flag and its aliases. By default, repeating the flag with a different value is an error."""
        self._flags += names
        options.setdefault("action", _Once)
        self.add_argument(*names, **options)

    def switch(self, *names: str, help: str) -> None:
        """Declare a flag without a value."""
        self.flag(*names, action="store_true", help=help)

    def pairs(self, *names: str, help: str) -> None:
        """Declare a repeatable flag whose value is NAME=VALUE."""
        self.flag(*names, type=pair, action="append", default=[], metavar="NAME=VALUE", help=help)

    def ignored(self, *names: str) -> None:
        """Declare flags, with or without a value, that are accepted and have no effect."""
        for name in names:
            self.flag(name, action="store", nargs="?", dest="ignored", help=SUPPRESS)

    def unsupported(self, *names: str, cure: str) -> None:
        """Declare flags of Kafka's tool that kbroker rejects. `cure` tells the user what to do instead."""
        self._unsupported |= dict.fromkeys(names, cure)

    def read(self, args: Sequence[str]) -> Namespace:
        """Parse the arguments. As in Kafka's tools, stray positional arguments are skipped instead of rejected."""
        check_text(list(args))
        # Kafka's tools also accept long options with a single dash, such as -topic.
        with_one_dash = {name[1:] for name in self._flags if name.startswith("--")}
        words = [f"-{word}" if _name_of(word) in with_one_dash else word for word in args]
        for name in map(_name_of, words):
            if name in self._unsupported:
                raise Failure(f"{name} is not supported. {self._unsupported[name]}")
        flags, rest = self.parse_known_args(words)
        for name in filter(_LIKE_A_FLAG.match, map(_name_of, rest)):
            cure = did_you_mean(name, self._flags) or ". Use --help to list the options"
            raise Failure(f"{name} is not a recognized option{cure}")
        # Omit everything after "=" from the warning, because the value may be a password.
        if rest:
            warn(
                f"{self.prog}: skipping {' '.join(map(_name_of, rest))!r}, which does not belong to any option"
            )
        return flags

    def error(self, message: str) -> NoReturn:
        """Raise Failure with argparse's error message, instead of printing the usage text and exiting."""
        raise Failure(f"{message.removeprefix('argument ')} (see --help)")


class _Once(Action):
    """Stores a flag's value and rejects a different second value, so that `--topic a --topic b` cannot drop a topic."""

    def __call__(
        self, parser: ArgumentParser, namespace: Namespace, values: Any, option_string: str | None = None
    ) -> None:
        if getattr(namespace, self.dest) not in (self.default, values):
            raise Failure(f"{option_string} is specified twice. Remove one of the values")
        setattr(namespace, self.dest, values)


def _name_of(word: str) -> str:
    return word.partition("=")[0]


def warn(message: str) -> None:
    """Print one line on stderr."""
    print(printable(message), file=sys.stderr)


def given(flags: Namespace, *names: str) -> list[str]:
    """Return the flags in `names` that the user specified."""
    values = {name: getattr(flags, name[2:].replace("-", "_")) for name in names}
    return [name for name, value in values.items() if value is not False and value not in (None, [])]


def one_of(flags: Namespace, *names: str, default: str | None = None) -> str:
    """Return which of the mutually exclusive flags in `names` the user specified.

    Raises Failure if several were specified, or if none was specified and there is no `default`.
    """
    found = given(flags, *names)
    if len(found) > 1:
        raise Failure(f"{found[0]} and {found[1]} cannot be used together. Remove one of them")
    if found:
        return found[0]
    if default is None:
        raise Failure(f"a required option is missing. Specify {' or '.join(names)}")
    return default


def number(least: int, most: int = INT32_MAX) -> Callable[[str], int]:
    """Return an argparse `type` function that accepts integers from `least` to `most`, inclusive."""

    def parse(text: str) -> int:
        if not re.fullmatch(r"[-+]?[0-9]{1,19}", text.strip()) or not least <= int(text) <= most:
            raise ArgumentTypeError(f"{text!r} is not a number from {least} to {most}")
        return int(text)

    return parse


def pair(text: str) -> tuple[str, str]:
    """Parse NAME=VALUE."""
    name, equals, value = text.partition("=")
    if not equals or not name.strip():
        raise ArgumentTypeError(f"{text!r} is not NAME=VALUE")
    return name.strip(), value


def topic_pattern(text: str) -> re.Pattern[str]:
    """Compile a Kafka topic filter, which is a regular expression in which a comma means "or"."""
    try:
        return re.compile(text.strip().replace(",", "|").replace(" ", "").strip("\"'"))
    except (re.error, OverflowError) as error:
        raise Failure(
            f"{text!r} is not a valid regular expression ({error}). Use .* to match any text"
        ) from None


def with_defaults(properties: Mapping[str, str], defaults: Mapping[str, str | None]) -> dict[str, str]:
    """Merge the properties of a line reader or formatter with its defaults. An unknown property only causes a warning."""
    for name in properties:
        if name not in defaults:
            warn(f"The property {name} has no effect{did_you_mean(name, defaults)}")
    return {name: value for name, value in {**defaults, **properties}.items() if value is not None}


def is_true(text: str) -> bool:
    """Parse a boolean as Java does: "true" in any letter case is true, and everything else is false."""
    return text.strip().lower() == "true"


def choose(name: str, value: str, choices: Mapping[str, T]) -> T:
    """Return `choices[value]`. Raises Failure for an unsupported value, and uses the property's `name` in the message."""
    if value.strip() not in choices:
        raise Failure(f"{name}={value} is not supported. Supported values: {', '.join(choices)}")
    return choices[value.strip()]

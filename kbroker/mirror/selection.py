"""The shell patterns that select a command's topics and groups. Does no I/O.

MirrorMaker users are used to lists of regular expressions, but a regular expression in an exclusion would silently
exclude nothing here. So a list is split at its commas, a regular expression is rejected, and a pattern that is probably a
mistake causes a warning.
"""

from __future__ import annotations

import glob
import re
import shlex
from collections.abc import Collection, Iterable, Sequence
from fnmatch import fnmatchcase
from typing import NamedTuple

EXCLUDE_GROUP, REWIND_GROUP, KEEP_GROUP = "--exclude-group", "--rewind-group", "--keep-group"

_COMMA_OUTSIDE_BRACKETS = re.compile(r"(?:(?<!\s)\s+)?,\s*+(?![^\[]{0,255}\])")
_TOPIC_PATTERN = re.compile(r"(?!\.\*)(?:[A-Za-z0-9._*?-]|\[!?[A-Za-z0-9._,-]+\])*")
_HINT = "Use a shell pattern, in which * matches any text, such as '*.customers'"


class WrongPattern(Exception):
    """A pattern is a regular expression, or can match no name."""


class Selection(NamedTuple):
    """The patterns of a command. No pattern in `included` means all topics."""

    included: Sequence[str] = ()
    excluded: Sequence[str] = ()
    excluded_groups: Sequence[str] = ()
    # The patterns of --rewind-group and --keep-group, for groups that are ahead of the source in promoted topics.
    rewound_groups: Sequence[str] = ()
    kept_groups: Sequence[str] = ()

    def has(self, name: str) -> bool:
        """Return whether a topic is selected."""
        return _matches(name, self.included or ("*",)) and not self.excludes(name)

    def excludes(self, name: str) -> bool:
        """Return whether a topic matches --exclude."""
        return _matches(name, self.excluded)

    def has_group(self, name: str) -> bool:
        """Return whether a group is selected."""
        return not _matches(name, self.excluded_groups)

    def rewinds(self, group: str) -> bool:
        """Return whether a group matches --rewind-group, which restores its source offsets in promoted topics."""
        return _matches(group, self.rewound_groups)

    def keeps(self, group: str) -> bool:
        """Return whether a group keeps its target offsets in promoted topics where it is ahead of the source."""
        return _matches(group, self.kept_groups)

    @property
    def group_patterns(self) -> list[tuple[str, str]]:
        """All group patterns, as (option, pattern) pairs."""
        options = {
            EXCLUDE_GROUP: self.excluded_groups,
            REWIND_GROUP: self.rewound_groups,
            KEEP_GROUP: self.kept_groups,
        }
        return [(option, each) for option, patterns in options.items() for each in patterns]

    def unmatched(self, names: Collection[str]) -> list[str]:
        """Return the included patterns that match none of these topics."""
        return [
            each for each in self.included or ("*",) if not any(fnmatchcase(name, each) for name in names)
        ]

    def warnings(self, topics: Collection[str], groups: Collection[str]) -> list[str]:
        """Return warnings about patterns that are probably mistakes.

        Raises WrongPattern if an exclusion or a group pattern matches only as a regular expression, or if a group is both
        rewound and kept.
        """
        if both := sorted(each for each in groups if self.rewinds(each) and self.keeps(each)):
            raise WrongPattern(f"{REWIND_GROUP} and {KEEP_GROUP} both match the group {both[0]}. Choose one")
        found = [_narrower("--topic", each, topics) for each in self.included]
        found += [_doubt("--exclude", each, topics) for each in self.excluded]
        found += [_doubt(option, each, groups) for option, each in self.group_patterns]
        found += [
            f"{EXCLUDE_GROUP} excludes the group {each}, so it is not rewound"
            for each in sorted(groups)
            if self.rewinds(each) and not self.has_group(each)
        ]
        return [each for each in found if each]


def split(texts: Iterable[str]) -> list[str]:
    """Split an option's values into patterns at the commas that are outside brackets."""
    return [
        each for text in texts for each in list(filter(None, _COMMA_OUTSIDE_BRACKETS.split(text))) or [text]
    ]


def topic_patterns(texts: Iterable[str]) -> list[str]:
    """Split a topic option's values into patterns. Raises WrongPattern for a regular expression or an invalid name."""
    patterns = split(texts)
    for each in patterns:
        if not _TOPIC_PATTERN.fullmatch(each):
            raise WrongPattern(f"'{each}' is a regular expression or an invalid topic name. {_HINT}")
    return patterns


def option_for(option: str, group: str) -> str:
    """Return `option` followed by a shell-quoted pattern that matches only `group`."""
    return f"{option} {shlex.quote(glob.escape(group).replace(',', '[,]'))}"


def _matches(name: str, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(name, each) for each in patterns)


def _doubt(option: str, pattern: str, names: Collection[str]) -> str:
    narrower = _narrower(option, pattern, names)
    if any(fnmatchcase(name, pattern) for name in names):
        return narrower
    if narrower:
        raise WrongPattern(narrower)
    return f"{option} '{pattern}' matches nothing"


def _narrower(option: str, pattern: str, names: Collection[str]) -> str:
    """Return a warning if `pattern` would match more names as a regular expression than it does as a shell pattern."""
    if not re.search(r"\.[*+?]|[\\|^$(]", pattern):
        return ""
    try:
        expression = re.compile(pattern)
    except re.error:
        return ""
    missed = sorted(name for name in names if expression.fullmatch(name) and not fnmatchcase(name, pattern))
    if not missed:
        return ""
    return f"{option} '{pattern}' does not match {missed[0]}, because it is not read as a regular expression. {_HINT}"

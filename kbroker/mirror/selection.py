"""The topics and groups that a command means, as shell patterns. Pure.

MirrorMaker takes lists of regular expressions, and one of those in an exclusion would exclude nothing here. So a list is
split at its commas, a regular expression is refused, and a pattern that may not do what its writer meant is named.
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
    # The choices for groups that are further in promoted topics than at the source.
    rewound_groups: Sequence[str] = ()
    kept_groups: Sequence[str] = ()

    def has(self, name: str) -> bool:
        """Tell whether a topic is meant."""
        return _matches(name, self.included or ("*",)) and not _matches(name, self.excluded)

    def has_group(self, name: str) -> bool:
        """Tell whether a group is meant."""
        return not _matches(name, self.excluded_groups)

    def rewinds(self, group: str) -> bool:
        """Tell whether a group is to get the source's offsets in promoted topics."""
        return _matches(group, self.rewound_groups)

    def keeps(self, group: str) -> bool:
        """Tell whether a group is to stay where it is further in promoted topics."""
        return _matches(group, self.kept_groups)

    @property
    def group_patterns(self) -> list[tuple[str, str]]:
        """Each pattern for groups, after its option."""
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
        """Name the doubtful patterns. Raises WrongPattern for an exclusion that matches only as a regular expression."""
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
    """Return the patterns in the values of an option."""
    return [
        each for text in texts for each in list(filter(None, _COMMA_OUTSIDE_BRACKETS.split(text))) or [text]
    ]


def topic_patterns(texts: Iterable[str]) -> list[str]:
    """Return the patterns in the values of an option for topics. Raises WrongPattern."""
    patterns = split(texts)
    for each in patterns:
        if not _TOPIC_PATTERN.fullmatch(each):
            raise WrongPattern(f"'{each}' is a regular expression or an invalid topic name. {_HINT}")
    return patterns


def option_for(option: str, group: str) -> str:
    """Return an option with the pattern of this group and no other, for a shell."""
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
    """Name a topic or group that only the pattern's reading as a regular expression matches."""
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

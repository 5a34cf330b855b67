"""Write docs/internals/rules.md from the files that state the numbered rules.

python -m tools.rules            print the page
python -m tools.rules --write    replace docs/internals/rules.md
"""

# ruff: noqa: T201 -- a command line

from __future__ import annotations

import ast
import posixpath
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent
PAGE = ROOT / "docs/internals/rules.md"


class Family(NamedTuple):
    """The rules whose numbers begin with one letter, and the one file that states them."""

    title: str
    letter: str
    source: str
    introduction: str  # the subject of the rules, and the terms that they use


FAMILIES = (
    Family(
        "Replication",
        "",
        "tests/sim/spec/rules.py",
        "A *member* is a replica in the in-sync set. A replica's *position* is the offset up to which the leader "
        "counts its records as stored. A *proposal* is a leader's request to the controller to change the set.",
    ),
    Family(
        "The journal",
        "J",
        "docs/decisions/0030-one-journal-for-small-writes.md",
        "The J rules keep the write-ahead log safe.",
    ),
    Family(
        "A start",
        "S",
        "kbroker/storage/files/durable.py",
        "A starting broker distrusts the page cache. A *durable point* is a file position known to be synced.",
    ),
    Family(
        "Voters",
        "V",
        "docs/decisions/0036-voters-change-one-at-a-time.md",
        "The V rules govern changes of the Raft quorum.",
    ),
    Family(
        "Leases",
        "F",
        "tests/sim/spec/leases.py",
        "A *lease* is the time after a heartbeat in which a running broker cannot be fenced for silence. "
        "*Old* versions, before 0.12, do not register their session timeout. Their clusters are upgraded "
        "with all brokers stopped, which ends every lease.",
    ),
    Family(
        "Heartbeats",
        "H",
        "tests/sim/spec/heartbeats.py",
        "An *Append* is the Raft leader's message with entries, or without any as its heartbeat. A journal is "
        "*stalled* while a write lacks space, or has taken over 2 s.",
    ),
    Family(
        "Histories",
        "L",
        "tests/sim/spec/lineage.py",
        "A *history* is one timeline of a cluster, and its *lineage* lists it with its ancestors. A new one begins "
        "with a *recovery* from quorum loss, a restore from backup, or a *drill*, which rehearses a recovery on a copy.",
    ),
    Family(
        "The backup",
        "B",
        "tests/sim/spec/backup.py",
        "A *point* is one numbered [backup](design-backup.md). It ends at a high watermark of each "
        "partition. It is *whole* if consistent across partitions, and otherwise *partial*. A *sweep* deletes old points.",
    ),
    Family(
        "Tiered storage",
        "T",
        "tests/sim/spec/tiering.py",
        "A partition's *archive* is the part of it that is in the bucket. The archive's *manifest* lists *blocks* "
        "of records, and a *load* reads a block into memory. A *seal* extends an archive, and a *trim* raises its "
        "start offset. To *offload* is to delete the local copy of sealed records, which raises the *local start*, "
        "the first offset on disk. A cluster writes under one *prefix* of the bucket, and *borrows* the objects "
        "that it still reads from a former prefix. A disk's *threshold* is the usage limit set by "
        "`kbroker.retention.disk.percent`. A citation without a letter, such as T16, refers to all parts of that "
        "rule.",
    ),
)

HEAD = """# Numbered rules

Comments in the code cite these invariants by number.
`python -m tools.rules --write` generates this page from the linked files."""

_NUMBER = r"[A-Z]?\d+[a-z]?\b"
# A row of a table, `| J1. Text | ...`, or a line of a docstring, `Rule S1: text`.
_STATED = re.compile(rf"^(?:\| ({_NUMBER})\. (.+?) \||Rule ({_NUMBER}): (.+))", re.MULTILINE)
# A citation may go on in the next line of its comment.
_GAP = r"(?: |\n *(?:# )?)"
_CITED = re.compile(rf"\b[Rr]ules?{_GAP}({_NUMBER}(?:(?:,|,?{_GAP}(?:and|or|to)){_GAP}{_NUMBER})*)")


def stated(family: Family, root: Path = ROOT) -> list[tuple[str, str]]:
    """Return the number and the text of each rule of a family, in order. A number that is stated twice comes twice."""
    text = (root / family.source).read_text()
    found = [(row or line, cell or rest) for row, cell, line, rest in _STATED.findall(text)]
    if family.source.endswith(".py"):
        found += _of_dictionaries(ast.parse(text))
    return sorted(found, key=lambda each: (int(re.sub(r"\D", "", each[0])), each[0]))


def _of_dictionaries(module: ast.Module) -> Iterator[tuple[str, str]]:
    for node in module.body:
        match node:
            case ast.Assign([ast.Name(name)], ast.Dict(keys, values)) if name.endswith("RULES"):
                for key, value in zip(keys, values, strict=True):
                    if key is not None:  # else `**OTHER_RULES`
                        yield ast.literal_eval(key), ast.literal_eval(value)


def cited(text: str) -> list[str]:
    """Return the numbers that a text cites. One without a small letter may stand for its parts: 4 for 4a and 4b."""
    return [number for numbers in _CITED.findall(text) for number in re.findall(_NUMBER, numbers)]


def page(root: Path = ROOT) -> str:
    """Return the whole page."""
    parts = [HEAD]
    for family in FAMILIES:
        source = f"[`{family.source}`]({posixpath.relpath(family.source, 'docs/internals')})"
        parts.append(f"## {family.title}")
        if family.source.startswith("docs/"):  # already a page of the manual
            parts.append(f"{family.introduction} They are in {source}.")
        else:
            parts.append(f"{family.introduction} From {source}:")
            parts += [f"**{number}.** {_sentence(rule)}" for number, rule in stated(family, root)]
    return "\n\n".join(parts) + "\n"


def _sentence(rule: str) -> str:
    """Return a rule as a sentence of the page."""
    rule = re.sub(r"(?<!`)\b__\w+", r"`\g<0>`", rule)  # Markdown takes the name of an internal topic for bold
    return f"{rule[0].upper()}{rule[1:].removesuffix('.')}."


if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        PAGE.write_text(page())
    else:
        print(page(), end="")

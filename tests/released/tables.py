"""What a released version offers, as tables: options of verbs, configs, versions of APIs. A later version has all of it.

The released version makes them:

    python -m tests.released.against 727a56bb --tables
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.released.commands import Commands
from tests.released.responses import Asker, advertised, name_of
from tests.released.served import Served

FOLDER = Path(__file__).parent / "tables"
# The top-level help has several sections, such as "Everyday commands:". The help of a subcommand has one.
COMMANDS_HEADING = re.compile(r"^(?:Commands|[A-Z][a-z ]+ commands):$", re.MULTILINE)
VERB = re.compile(r"^  ([a-z][a-z-]+)  +\S", re.MULTILINE)
OPTION = re.compile(r"^  (?:(-\w), )?(--[\w-]+)( [A-Z\[]\S*)?", re.MULTILINE)
# What `kbroker start --help` cannot know: where a test's broker is.
OF_THIS_BROKER = ("advertised.listeners", "broker.id", "listeners", "log.dir", "log.dirs", "node.id")


def read(name: str) -> list[list[str]]:
    """The rows of a table."""
    return [row.split("\t") for row in (FOLDER / f"{name}.tsv").read_text("utf-8").splitlines()]


def commands_in(help_text: str) -> list[str]:
    """Return the commands that a help text lists, in one section or in several."""
    return VERB.findall("".join(COMMANDS_HEADING.split(help_text)[1:]))


def options(run: Commands, verb: str = "") -> Iterator[tuple[str, str, str, str]]:
    """Verb, its option, the short form, and VALUE where it takes one."""
    text = run(f"{verb} --help")
    for name in commands_in(text):
        yield from options(run, f"{verb} {name}".strip())
    listed = COMMANDS_HEADING.split(text)[0].partition("\nOptions:\n")[2]
    for short, option, value in OPTION.findall(listed):
        yield verb, option, short, "VALUE" if value else ""


def configs(run: Commands) -> Iterator[tuple[str, str, str]]:
    """Resource, name and default of each config."""
    run("topic create configs")
    for resource, name in (("broker", "0"), ("topic", "configs")):
        for config, about in run.json(f"config get {resource} {name} --all -o json").items():
            if config not in OF_THIS_BROKER:
                yield resource, config, "" if about["value"] is None else about["value"]


def apis(broker: Served) -> Iterator[tuple[str, str, str, str]]:
    """Key, name, version and outcome of a plain request."""
    with broker.wire() as wire:
        for key, version, outcome in Asker(wire).outcomes(advertised(wire)):
            yield str(key), name_of(key), str(version), outcome


def write() -> None:
    """Make them anew, by the version of kbroker that Python finds."""
    FOLDER.mkdir(exist_ok=True)
    with (
        tempfile.TemporaryDirectory() as folder,
        Served(Path(folder, "data"), "--set", "group.initial.rebalance.delay.ms=0") as broker,
    ):
        run = Commands(broker.address)
        for name, rows in {"options": options(run), "configs": configs(run), "apis": apis(broker)}.items():
            (FOLDER / f"{name}.tsv").write_text("".join("\t".join(row) + "\n" for row in rows), "utf-8")


if __name__ == "__main__":
    write()

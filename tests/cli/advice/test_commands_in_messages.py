"""The `kbroker` commands that are written out in messages are complete, and drastic commands are not highlighted.

The tests read the string literals of the package. `test_proposals.py` runs commands that are built at run time.
"""

import ast
import re
import shlex
from pathlib import Path

import click
import pytest

import kbroker
from kbroker.cli import main
from kbroker.cli.terminal.error_layout import COMMAND_INDENT, lay_out

PACKAGE = Path(kbroker.__file__).parent
# Stands for the replacement fields of an f-string.
FIELD = "FIELD"
# A command after any other word may be only a name, as in "before `kbroker recover` was run".
PROPOSAL = re.compile(r"\b(?:run|use|using|with|try|then|check|start) `kbroker ([^`]+)`", re.IGNORECASE)
IN_PARENTHESES = re.compile(r"\(`kbroker ([^`]+)`\)")
# These subcommands themselves check that one of their options was passed.
NEEDS_ONE_OF = {"mirror promote": {"--from", "--force"}, "group reset-offsets": {"--to", "--by"}}
DRASTIC = re.compile(r"kbroker (recover|cluster reuse-offsets|topic delete|.* --(unclean|prune)\b)")
# These modules translate another tool's command, so the user has asked for the drastic command.
TRANSLATIONS = ("cli/advice/kafka_hints.py", "cli/kafka_tools/__init__.py")


def texts_of(node):
    """Yield the string literals below a node with their line numbers, except docstrings."""
    if isinstance(node, ast.JoinedStr):
        yield (
            node.lineno,
            "".join(each.value if isinstance(each, ast.Constant) else FIELD for each in node.values),
        )
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.lineno, node.value
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from texts_of(child)


@pytest.fixture(scope="module")
def messages():
    sources = {path: path.read_text() for path in sorted(PACKAGE.rglob("*.py"))}
    return [
        (f"{path.relative_to(PACKAGE)}:{line}", " ".join(text.split()))
        for path, source in sources.items()
        if "`kbroker" in source
        for line, text in texts_of(ast.parse(source))
        if "`kbroker " in text
    ]


def fault_of(line):
    """Return why the command line would reject these words, or an empty string. Values are not converted."""
    words, command, names = shlex.split(line), main, []
    if words[0] == FIELD or words[-1] in ("--help", "--version"):
        return ""
    while isinstance(command, click.Group):
        names.append(words.pop(0) if words else "")
        if (command := command.get_command(click.Context(command), names[-1])) is None:
            return "unknown or missing subcommand"
    try:
        values, surplus, _ = command.make_parser(click.Context(command)).parse_args(list(words))
    except click.UsageError as error:
        return error.format_message()
    passed = {name for name, value in values.items() if value and isinstance(value, str | list | tuple)}
    missing = [each.name for each in command.params if each.required and each.name not in passed]
    if (choices := NEEDS_ONE_OF.get(" ".join(names))) and choices.isdisjoint(words):
        missing.append(" or ".join(sorted(choices)))
    return f"missing {missing}" if missing else f"surplus {surplus}" if surplus else ""


@pytest.mark.parametrize(
    "line",
    [
        "user password",
        "recover",
        "topic",
        "topic craete A",
        "topic list --al",
        "mirror promote",
        "user list A",
    ],
)
def test_the_check_rejects_an_incomplete_or_mistyped_command(line):
    assert fault_of(line)


@pytest.mark.slow
def test_every_proposed_command_has_its_required_arguments(messages):
    proposed = [
        (place, line)
        for place, text in messages
        for line in PROPOSAL.findall(text) + IN_PARENTHESES.findall(text)
    ]

    assert len(proposed) > 100
    assert [] == [(place, line, fault) for place, line in proposed if (fault := fault_of(line))]


@pytest.mark.slow
def test_no_drastic_command_gets_a_line_of_its_own(messages):
    """A drastic command belongs in parentheses after its condition, where a terminal does not highlight it."""
    highlighted = [
        (place, line.strip())
        for place, text in messages
        for line in lay_out(text, 100).splitlines()
        if line.startswith(COMMAND_INDENT) and not place.startswith(TRANSLATIONS)
    ]

    assert len(highlighted) > 50
    assert [] == [(place, line) for place, line in highlighted if DRASTIC.match(line)]

"""Each command of each page can be pasted into bash, and into an interactive zsh without configuration, as macOS has it."""

import os
import re
import shlex
import subprocess
import textwrap
from typing import NamedTuple

import pytest

from tests.support.clients import require
from tests.support.peers import ROOT
from tests.support.shown_commands import PAGES, interactive_zsh
from tests.support.waiting import LIMIT_S
from tools.manual import commands_in_block

QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\"""", re.DOTALL)


class Trap(NamedTuple):
    """A form that does not mean the same when it is pasted as in a script of bash."""

    pattern: str
    example: str
    in_double_quotes: bool = False


TRAPS = {
    "move the comment into the text": Trap(r"(^|\s)#", "echo a # b"),
    # A * in a path is meant as a pattern, and finds the reader's files.
    "quote the brackets, * or ?": Trap(r"\S\[|\[[^\s\[]|(?<!\$)\?|\s[^\s/]*\*", "echo .[registry]"),
    "quote a word that begins with =": Trap(r"\s=\w", "echo =x7"),
    "write $(...) in the loop": Trap(r"\bin \$\{?\w+\}?;", "A=$(seq 2); for a in $A; do echo x; done"),
    "write ${NAME} before : or [": Trap(r"\$\w+(:[A-Za-z]|\[)", 'A=b; echo "$A:latest"', True),
    "put ! into single quotes": Trap(r"(?<!\$)![^\s=(]", 'echo "a!x7"', True),
}
SPLIT = 'use an array and "${NAME[@]}": zsh does not split a variable'


def commands_of(page):
    """Return the commands of all shell blocks, also of those in lists."""
    found = []
    for language, block in re.findall(
        r"^ *```(console|sh|bash|shell)\n(.*?)^ *```$", page, re.DOTALL | re.MULTILINE
    ):
        block = textwrap.dedent(block)
        found += commands_in_block(block) if language == "console" else [block]
    return found


def unquoted(command, *, keep_double=False):
    """Return the part of a command in which the shell looks for special characters."""
    command = re.sub(r"\$\(\(.*\)\)|<<(?s:.*)", "_", command)
    return QUOTED.sub(lambda each: each[0] if keep_double and each[0][0] == '"' else "_", command)


def fixes_for(commands):
    with_spaces = re.findall(r"""\b(\w+)=(?:"[^"\n]* |'[^'\n]* |\$\(seq )""", "\n".join(commands))
    for command in commands:
        for fix, trap in TRAPS.items():
            if re.search(trap.pattern, unquoted(command, keep_double=trap.in_double_quotes)):
                yield fix, command
        if any(re.search(rf"\s\$\{{?{name}\b", unquoted(command)) for name in with_spaces):
            yield SPLIT, command


def pasted(text, folder):
    """Return what an interactive zsh prints to stdout."""
    return subprocess.run(
        interactive_zsh(),
        input=f"{text}\n",
        cwd=folder,
        env={"PATH": os.environ["PATH"], "HOME": str(folder)},
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        start_new_session=True,
    ).stdout


def test_no_command_of_a_page_has_a_form_that_pasting_changes():
    assert [] == [
        (str(page.relative_to(ROOT)), *found)
        for page in PAGES
        for found in fixes_for(commands_of(page.read_text()))
    ]


def test_a_command_is_read_with_its_further_lines_and_without_its_output():
    page = "```console\n$ for a in 1; do\n  b\n  done\nout\n$ c\n  2\n$ d <<'END'\ne\nEND\n```"

    assert ["for a in 1; do\n  b\n  done", "c", "d <<'END'\ne\nEND"] == commands_of(
        textwrap.indent(page, "    ")
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "fix, example", [*((fix, trap.example) for fix, trap in TRAPS.items()), (SPLIT, 'A="b c"; printf %s $A')]
)
def test_each_refused_form_does_go_wrong_in_zsh(fix, example, tmp_path):
    meant = subprocess.check_output(["bash", "-c", example], cwd=tmp_path, text=True, timeout=LIMIT_S)

    assert (fix, example) in fixes_for([example])
    assert meant == pasted(f"bash -c {shlex.quote(example)}", tmp_path)
    assert meant != pasted(example, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("shell", ["bash", "zsh"])
def test_the_shell_parses_each_command(shell):
    parse_only = [require(shell, f"apt-get install {shell}"), "-f", "-n"]
    for page in PAGES:
        if script := "\n".join(commands_of(page.read_text())):
            done = subprocess.run(
                parse_only, input=f"{script}\n", capture_output=True, text=True, timeout=LIMIT_S
            )

            assert (0, "") == (done.returncode, done.stderr), page

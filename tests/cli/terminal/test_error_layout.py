"""On a terminal, errors wrap between words and proposed commands have their own lines. Pipes get the plain text."""

import os
import shlex
import subprocess
import sys
import termios

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.cli.terminal.error_layout import lay_out
from kbroker.cli.terminal.output import printable
from kbroker.client.shell import shell_line

TRICKY_TEXT = st.lists(st.sampled_from([*"`'\" \n/.-:a", "run ", "`kbroker ", "word "]), max_size=30).map(
    "".join
)


def test_prose_wraps_and_a_proposed_command_gets_its_own_line():
    error = "Error: topic 'a' does not exist in this cluster. Run `kbroker topic create a --partitions 3`, and try again."

    assert [
        "Error: topic 'a' does not",
        "  exist in this cluster. Run",
        "    kbroker topic create a --partitions 3",
        "  and try again.",
    ] == lay_out(error, 30).split("\n")


def test_any_program_can_be_proposed():
    command = "A=b '/a b/python' -m pip install '.[registry]'"

    assert f"Error: run\n    {command}" == lay_out(f"Error: run `{command}`", 80)


def test_a_command_that_is_only_mentioned_stays_in_its_sentence():
    error = "Error: this file was not written by `kbroker export`."

    assert error == lay_out(error, 80)


@pytest.mark.parametrize(
    "value",
    [
        "https://example.com/a-very/long-address",
        "/srv/My Kafka Data/broker 1",
        "'a  name with spaces'",
        "`value.total > 100`",
        "kbroker topic alter orders --partitions 6",
    ],
)
def test_values_that_a_user_may_copy_are_never_split(value):
    assert f"Error: see\n  {value}" == lay_out(f"Error: see {value}", 10)


def test_indented_lines_keep_their_layout():
    assert "Error: two\n\n  a b c d e f g h" == lay_out("Error: two\n\n  a b c d e f g h", 10)


@given(TRICKY_TEXT, st.integers(1, 40))
def test_text_from_the_cluster_never_reaches_the_left_margin_and_no_word_is_lost(name, width):
    error = printable(f"Error: group {name} is in use")
    shown = lay_out(error, width)

    assert all(line.startswith("  ") for line in shown.split("\n")[1:])
    assert [*filter(str.isalpha, error)] == [*filter(str.isalpha, shown)]


@given(TRICKY_TEXT.map(printable))
def test_a_proposed_command_keeps_any_argument(name):
    words = ["kbroker", "group", "delete", name]

    assert words == shlex.split(lay_out(f"Error: Run `{shell_line(words)}`.", 20).split("\n")[1])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "status"),
    [
        (["topic", "list", "--profile", "missing"], 1),
        (["start", "--port", "0", "--set", "log.retention.ms=soon"], 1),
        (
            [
                "dev",
                "--brokers",
                "1",
                "--port",
                "0",
                "--no-console",
                "--no-registry",
                "--set",
                "log.retention.ms=soon",
            ],
            1,
        ),
        (["topic", "list", "--output", "xml"], 2),
    ],
)
def test_only_a_terminal_gets_the_added_lines(arguments, status, tmp_path):
    command = [sys.executable, "-m", "kbroker", *arguments]
    piped = subprocess.run(command, capture_output=True, text=True, cwd=tmp_path, timeout=60)
    screen, terminal = os.openpty()
    with open(screen, "rb", buffering=0) as reader:
        with open(terminal, "wb") as writer:
            termios.tcsetwinsize(terminal, (24, 30))
            assert (
                status
                == piped.returncode
                == subprocess.call(command, stderr=writer, cwd=tmp_path, timeout=60)
            )
            writer.write(b"\0")
        shown = b"".join(iter(lambda: reader.read(1), b"\0")).decode()

    assert "\n  " not in piped.stderr
    assert "\n  " in shown
    assert [*filter(str.isalpha, piped.stderr)] == [*filter(str.isalpha, shown)]

"""What is printed: rows for scripts, tables for people, nothing that moves a cursor."""

from __future__ import annotations

import json

import pytest

from kbroker.cli.terminal import output
from kbroker.cli.terminal.output import (
    MILLISECONDS,
    NUMBER,
    PIPE,
    PROSE,
    SIZE,
    TEXT,
    Column,
    Table,
    json_field,
)

SEGMENTS = Table(
    "Segments.",
    Column("name", "segment", "A name."),
    json_field("crc", "A checksum."),
    Column("size_bytes", "size", "Bytes.", SIZE),
    Column("age_ms", "age", "Milliseconds.", MILLISECONDS),
    Column("topic", "topic", "A name.", forms=(PIPE,)),
    under="segments",
    label="segment",
)
SEGMENT = {
    "undeclared": 0,
    "topic": "orders",
    "age_ms": 90_000,
    "size_bytes": 2048,
    "crc": 7,
    "name": "first",
}


def show(formats, *rows):
    """Print rows in columns that are given by heading and format."""
    table = Table("Rows.", *(Column(name, name, "A cell.", each) for name, each in formats.items()))
    output.show(table, [dict(zip(formats, row, strict=True)) for row in rows])


def test_a_pipe_gets_exact_values_in_the_order_of_the_columns_whatever_that_of_the_row(capsys):
    output.show(SEGMENTS, [SEGMENT, SEGMENT | {"size_bytes": None}])

    assert (
        "segment\tfirst\t2048\t90000\torders\nsegment\tfirst\t-\t90000\torders\n" == capsys.readouterr().out
    )


def test_a_terminal_gets_units(capsys, monkeypatch):
    monkeypatch.setattr(output, "on_terminal", lambda: True)

    output.show(SEGMENTS, [SEGMENT])

    assert [
        "segment      size          age",
        "first     2.0 KiB   1 min 30 s",
    ] == capsys.readouterr().out.splitlines()[::2]


def test_json_has_the_declared_fields_beside_those_of_the_document(capsys):
    output.show(SEGMENTS, [SEGMENT], as_json=True, beside={"ok": True})

    assert {
        "ok": True,
        "segments": [{"name": "first", "crc": 7, "size_bytes": 2048, "age_ms": 90_000}],
    } == json.loads(capsys.readouterr().out)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("plain", "plain"),
        ("Grüße 東京 🙂", "Grüße 東京 🙂"),
        ("a\tb\nc\rd", r"a\tb\nc\rd"),
        ("\x1b[31mred\x07", r"\x1b[31mred\x07"),
        ("\x9b2J", r"\x9b2J"),
        ("abc\u202edef", r"abc\u202edef"),
    ],
)
def test_control_characters_are_escaped(text, expected):
    assert expected == output.printable(text)


def test_rows_for_scripts_have_no_headings(capsys):
    show({"a": TEXT, "b": NUMBER}, ("x\ty", None), (True, [1, 2]))

    assert "x\\ty\t-\nyes\t1,2\n" == capsys.readouterr().out


def test_a_table_for_people_shows_brackets_as_they_are(capsys, monkeypatch):
    monkeypatch.setattr(output, "on_terminal", lambda: True)

    show({"name": TEXT, "count": NUMBER}, ("[bold]x[/bold]", 7))

    shown = capsys.readouterr().out
    assert "[bold]x[/bold]" in shown
    assert "count" in shown


def test_a_table_that_fits_is_as_wide_as_its_words(capsys, monkeypatch):
    monkeypatch.setattr(output, "on_terminal", lambda: True)
    monkeypatch.setenv("COLUMNS", "80")

    show({"config": TEXT, "value": PROSE}, ("retention.ms", "5000"))

    assert "config         value\n" == capsys.readouterr().out.splitlines(keepends=True)[0].rstrip(" ")


def test_json_is_the_same_json_without_what_a_terminal_would_obey():
    text = '{\n "a": "\x9b2J\u202e Grüße"\n}'

    safe = output.json_text(text)

    assert '{\n "a": "\\u009b2J\\u202e Grüße"\n}' == safe
    assert json.loads(text) == json.loads(safe)


def test_json_escapes_every_character_that_a_table_escapes():
    escaped = "".join(char for char in map(chr, range(0x10000)) if output.printable(char) != char)

    safe = output.json_text(json.dumps(escaped, ensure_ascii=False))

    assert (True, escaped) == (safe.isascii(), json.loads(safe))


def test_a_wide_table_is_not_cut_on_a_dumb_terminal(capsys, monkeypatch):
    monkeypatch.setattr(output, "on_terminal", lambda: True)
    monkeypatch.setenv("TERM", "dumb")
    monkeypatch.setenv("FORCE_COLOR", "1")  # the captured output passes for a terminal

    show({"first": TEXT, "last": TEXT}, ("x" * 90, "the end"))

    assert "the end" in capsys.readouterr().out


def test_lines_are_printed_in_blocks_and_an_error_loses_none_of_them(capsys):
    printed = []

    def lines():
        for _ in range(4):
            yield "x" * (output.BLOCK_CHARACTERS // 3)
            printed.append(capsys.readouterr().out.count("\n"))
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        output.print_lines(lines())

    assert ([0, 0, 3, 0], 1) == (printed, capsys.readouterr().out.count("\n"))

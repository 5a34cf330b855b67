"""`consume --format`: what kcat -f prints. The expected bytes are those of kcat 1.7.1 for the same records."""

from __future__ import annotations

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from kbroker.cli.records.formats import parse_format
from kbroker.protocol.record import Record
from tests.cli.conftest import on_terminal

TP = ("orders", 3)
FULL = Record(7, 1_700_000_000_000, b"k1", b"v1", (("a", b"1"), ("b", None), ("c", b"")))
EMPTY = Record(8, 5, b"", b"", ())
NOTHING = Record(9, 6, None, None, ())
BYTES = Record(10, 7, b"\xff\x00", b"\xfe\x01", (("x", b"1"), ("x", b"2,3")))


def printed(form, *records):
    parts = parse_format(form)
    return b"".join(
        part if isinstance(part, bytes) else part(TP, record) for record in records for part in parts
    )


@pytest.mark.parametrize(
    ("form", "expected"),
    [
        (
            r"%t %p %o %k %s\n",
            b"orders 3 7 k1 v1\norders 3 8  \norders 3 9  \norders 3 10 \xff\x00 \xfe\x01\n",
        ),
        (r"%T %S %K|", b"1700000000000 2 2|5 0 0|6 -1 -1|7 2 2|"),
        (r"%h\n", b"a=1,b=NULL,c=\n\n\nx=1,x=2,3\n"),
        ("%R", b"\0\0\0\2\0\0\0\0\xff\xff\xff\xff\0\0\0\2"),
        ("%%%s%%", b"%v1%%%%%%\xfe\x01%"),
    ],
)
def test_tokens_print_what_kcat_prints(form, expected):
    assert expected == printed(form, FULL, EMPTY, NOTHING, BYTES)


@pytest.mark.parametrize(
    ("form", "expected"),
    [
        (r"\t\n\r", b"\t\n\r"),
        (r"\x41\x0a\x7", b"A\n\x07"),
        (r"\033[1m\10|", b"\x1b[1m\n|"),
        (r"a\:b\"\\n", b'a:b"\\n'),
        ("\\%s\\", b"\\v1\\"),
        (r"%s\0\xff", b"v1\0\xff"),
        ("", b""),
        ("\xe4", "\xe4".encode()),
    ],
)
def test_escapes_mean_what_they_mean_in_kcat(form, expected):
    assert expected == printed(form, FULL)


@pytest.mark.parametrize(
    ("form", "said"),
    [
        ("%", "unknown format token %"),
        ("5% %s", "unknown format token % "),
        ("%n", r"unknown format token %n (a line ends with \n)"),
    ],
)
def test_what_is_no_token_is_named(cli, topic, form, said):
    assert (
        f"Error: --format {form!r}: {said}. Valid tokens: %s value, %k key"
        in cli("consume", topic, "-f", form, code=2).err
    )


@seed(1)
@given(st.text(max_size=20))
def test_text_without_tokens_is_printed_as_it_is(text):
    escaped = text.replace("\\", "\\\\").replace("%", "%%")

    assert text.encode() == printed(escaped, FULL)


def test_records_are_printed_as_the_format_says(cli, process, topic):
    cli("produce", topic, "-p", 1, "-K", ":", "-H", "h=1", stdin=b"k:a\x1b[2J\n")

    assert f"{topic}-1 0 k=a\x1b[2J h=1;" == cli("consume", topic, "-e", "-f", "%t-%p %o %k=%s %h;").out
    assert b"a\\x1b[2J\x1b[0m\r\n" == on_terminal(process, "consume", topic, "-e", "-f", r"%s\033[0m\n")
    for other in (["-K", ":"], ["-o", "json"]):
        assert (
            "--format cannot be used with --key-separator or --output"
            in cli("consume", topic, "-f", "%s", *other, code=2).err
        )

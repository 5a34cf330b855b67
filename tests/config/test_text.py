"""Text files as editors save them."""

import pytest

from kbroker.config.text import decode_text

TEXT = "café=1\r\n"


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(TEXT.encode(), id="UTF-8"),
        pytest.param(TEXT.encode("utf-8-sig"), id="UTF-8 with a mark"),
        pytest.param(b"\xff\xfe" + TEXT.encode("utf-16-le"), id="UTF-16, little-endian"),
        pytest.param(b"\xfe\xff" + TEXT.encode("utf-16-be"), id="UTF-16, big-endian"),
    ],
)
def test_text_is_read_in_the_encodings_of_common_editors(data):
    assert decode_text(data) == TEXT


@pytest.mark.parametrize(
    "data, named",
    [
        pytest.param(
            "a=1\ncafé=1\n".encode("cp1252"),
            "0xe9 in line 2, possibly Latin-1 or Windows-1252",
            id="Windows-1252",
        ),
        pytest.param(
            TEXT.encode("utf-16-le"), "UTF-16 without a byte-order mark", id="UTF-16 without a mark"
        ),
        pytest.param(TEXT.encode("utf-32"), "UTF-32", id="UTF-32"),
        pytest.param(b"\xff\xfea", "invalid UTF-16-LE at byte 2", id="half a character"),
    ],
)
def test_the_refusal_of_other_encodings_names_them(data, named):
    with pytest.raises(ValueError, match=named):
        decode_text(data)


def test_an_empty_file_is_empty_text():
    assert decode_text(b"") == ""

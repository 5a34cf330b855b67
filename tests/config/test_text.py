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
        # These rely on `json.detect_encoding`, which Python does not document.
        *(
            pytest.param(TEXT.encode(name), id=name)
            for name in ("utf-16-le", "utf-16-be", "utf-32", "utf-32-le", "utf-32-be")
        ),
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
        pytest.param(b"\xef\xbb\xbfa\n\n\xe9=1", "0xe9 in line 3", id="Windows-1252 after a mark"),
        pytest.param(b"a=1\n" * 300 + "b=2".encode("utf-16-le"), "mixes several", id="appended UTF-16"),
        pytest.param(bytes(64), "not a text file", id="zeros"),
        pytest.param(b"\xff\xfea", "invalid UTF-16-LE at byte 2", id="half a character"),
    ],
)
def test_the_refusal_of_other_encodings_names_them(data, named):
    with pytest.raises(ValueError, match=named):
        decode_text(data)


def test_an_empty_file_is_empty_text():
    assert decode_text(b"") == ""

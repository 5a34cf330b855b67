from base64 import b64encode, urlsafe_b64encode

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.text import base64url


@given(st.binary(), st.sampled_from([b64encode, urlsafe_b64encode]), st.booleans())
def test_both_alphabets_are_decoded_with_and_without_padding(data, encode, is_padded):
    text = encode(data).decode()

    assert data == base64url.decode(text if is_padded else text.rstrip("="))


@pytest.mark.parametrize(
    ("text", "data"),
    [
        ("-_+/", b"\xfb\xff\xbf"),
        (" AQ\r\nAB\n", b"\x01\x00\x01"),
        ("AQ=", b"\x01"),
        ("AQ====", b"\x01"),
        ("AQ==AQAB", b"\x01"),
        ("AR", b"\x01"),
    ],
)
def test_loose_forms_have_one_meaning(text, data):
    assert data == base64url.decode(text)


@pytest.mark.parametrize("text", ["A", "AQABA=", "AQÄB"])
def test_a_text_that_is_no_base64_is_refused(text):
    with pytest.raises(ValueError):
        base64url.decode(text)

import json
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker import nesting
from kbroker.client.decoding import formats
from kbroker.client.decoding.decoded import Undecodable
from kbroker.nesting import LEVELS_MAX
from kbroker.registry.records import Unreadable, decode_document
from kbroker.schemas.data import codec
from kbroker.security.sasl.jwks import parse_keys

TEXTS = st.text('[]{}"\\ü', max_size=6)
VALUES = st.recursive(TEXTS, lambda inner: st.lists(inner) | st.dictionaries(TEXTS, inner), max_leaves=30)


def depth_of(value):
    if isinstance(value, str):
        return 0
    return 1 + max(map(depth_of, value.values() if isinstance(value, dict) else value), default=0)


def is_refused(check, value):
    try:
        check(value)
    except RecursionError:
        return True
    return False


def nested(levels):
    """Return an object that is so many levels deep."""
    return b'{"keys":[],"a":' + b"[" * (levels - 1) + b"]" * (levels - 1) + b"}"


@given(VALUES, st.integers(1, 4), st.integers(1, 9))
def test_only_the_brackets_outside_of_strings_count(value, limit, piece_bytes):
    text = json.dumps(value, ensure_ascii=False)

    with patch.multiple(nesting, LEVELS_MAX=limit, _PIECE_BYTES=piece_bytes):
        refusals = [is_refused(nesting.checked, each) for each in (text, text.encode())]
        refusals.append(is_refused(nesting.check_value, value))

    assert [depth_of(value) > limit] * 3 == refusals


@pytest.mark.parametrize(
    ("parse", "error"),
    [
        (formats.as_json, Undecodable),
        (parse_keys, ValueError),
        (decode_document, Unreadable),
        (lambda data: codec.parsed(data.decode()), codec.BadData),
    ],
    ids=["a record", "a key set", "a record of the registry", "a value with a schema"],
)
def test_json_is_read_up_to_the_limit_and_no_deeper(parse, error):
    parse(nested(LEVELS_MAX))

    with pytest.raises(error, match="nested"):
        parse(nested(LEVELS_MAX + 1))


def test_messagepack_is_read_up_to_the_limit_and_no_deeper():
    assert (
        b"[" * LEVELS_MAX + b"1" + b"]" * LEVELS_MAX == formats.as_msgpack(b"\x91" * LEVELS_MAX + b"\1").data
    )

    with pytest.raises(Undecodable, match="nested"):
        formats.as_msgpack(b"\x91" * (LEVELS_MAX + 1) + b"\1")

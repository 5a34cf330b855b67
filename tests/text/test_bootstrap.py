"""Bootstrap servers as people write and paste them."""

from __future__ import annotations

import contextlib

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from kbroker.text.bootstrap import PROTOCOLS, parse_servers


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("broker", [("broker", 9092)]),
        ("broker:1", [("broker", 1)]),
        (" a:1 , b:2,", [("a", 1), ("b", 2)]),
        ("[::1]:9093", [("::1", 9093)]),
        ("[::1]", [("::1", 9092)]),
        ("::1", [("::1", 9092)]),
        ("fe80::1%eth0", [("fe80::1%eth0", 9092)]),
        ("localhost:9192/", [("localhost", 9192)]),
        ("http://localhost:9192/", [("localhost", 9192)]),
        ("EXTERNAL://a:1,b:2", [("a", 1), ("b", 2)]),
        ('"localhost:9192"', [("localhost", 9192)]),
        ("\u201clocalhost:9192\u201d", [("localhost", 9192)]),
        ("'a:1,b:2'", [("a", 1), ("b", 2)]),
        ("\ufefflocalhost:9192\u200b", [("localhost", 9192)]),
        ("123456789012:9092", [("123456789012", 9092)]),
    ],
)
def test_servers_are_read_as_they_are_written(text, expected):
    assert (tuple(expected), None) == parse_servers(text)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_protocol_before_the_address_is_told(protocol):
    assert ((("a", 1), ("b", 2)), protocol) == parse_servers(f"{protocol}://a:1,{protocol.lower()}://b:2")


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("", "the list of bootstrap servers is empty. Specify HOST:PORT"),
        (",", "the list of bootstrap servers is empty. Specify HOST:PORT"),
        ("broker:", "'broker:' is not in the format HOST:PORT"),
        ("broker:x", "'broker:x' is not in the format HOST:PORT"),
        ("broker:\xb2", "'broker:\xb2' is not in the format HOST:PORT"),
        ("broker:0", "'broker:0' is not in the format HOST:PORT"),
        ("broker:65536", "'broker:65536' is not in the format HOST:PORT"),
        ("PLAINTEXT://:9092", "'PLAINTEXT://:9092' is not in the format HOST:PORT"),
        ("host:1:2", "'host:1:2' is not in the format HOST:PORT"),
        ("http://a:1/topics", "'http://a:1/topics' is not in the format HOST:PORT"),
        ("a:1;b:2", "'a:1;b:2' is not in the format HOST:PORT. Separate multiple addresses with commas"),
        ("a:1 b:2", "'a:1 b:2' is not in the format HOST:PORT. Separate multiple addresses with commas"),
        ("9192", "'9192' is a port without a host. Use HOST:PORT, for example localhost:9192"),
        (
            "SSL://a:1,PLAINTEXT://b:2",
            "SSL://a:1 and PLAINTEXT://b:2 specify different protocols. Use the same protocol",
        ),
    ],
)
def test_an_invalid_server_address_is_refused_with_its_reason(text, said):
    with pytest.raises(ValueError) as refused:
        parse_servers(text)

    assert str(refused.value).startswith(said)


@seed(1)
@given(st.text("ab1:.,;/[]% \"'\ufeff\u0661", max_size=20) | st.text(max_size=20))
def test_any_text_is_servers_or_refused(text):
    with contextlib.suppress(ValueError):
        assert all(host and 0 < port < 65_536 for host, port in parse_servers(text).addresses)

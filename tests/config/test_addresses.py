"""Addresses in one spelling, and limits by address."""

import pytest

from kbroker.config.addresses import check_per_ip, per_ip, plain, plain_host, plain_peer


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("10.0.0.5", "10.0.0.5"),
        ("::ffff:10.0.0.5", "10.0.0.5"),
        ("::FFFF:0A00:0005", "10.0.0.5"),
        ("0:0:0:0:0:ffff:10.0.0.5", "10.0.0.5"),
        ("2001:0DB8::0:00A1", "2001:db8::a1"),
        ("FE80::1%eth0", "fe80::1"),
    ],
)
def test_an_address_has_one_spelling(typed, expected):
    assert expected == plain(typed)
    assert {expected: 7} == per_ip(f"{typed}:7") == per_ip(f"[{typed}]:7")


@pytest.mark.parametrize(
    ("typed", "expected"),
    [("host.example", "host.example"), ("", ""), ("0::0", "::"), ("FE80::1%eth0", "fe80::1%eth0")],
)
def test_a_host_stays_as_it_is_unless_it_is_an_address(typed, expected):
    assert expected == plain_host(typed)


def test_addresses_are_written_as_sockets_do():
    text = "10.0.0.1:3, [2001:DB8::0:1]:4,2001:db8::2:5,localhost:0,"

    expected = {"10.0.0.1": 3, "2001:db8::1": 4, "2001:db8::2": 5, "127.0.0.1": 0, "::1": 0}
    assert expected == per_ip(text)
    assert check_per_ip(text) is None
    assert {} == per_ip("")


@pytest.mark.parametrize(
    "text",
    ["10.0.0.1", "10.0.0.1:", "10.0.0.1:-1", "10.0.0.1:x", "host.example:1", ":1", "10.0.0.1:9999999999"],
)
def test_limits_by_address_need_an_address_and_a_number(text):
    assert check_per_ip(text)


@pytest.mark.parametrize(
    "address", ["10.0.0.5", "::ffff:10.0.0.5", "::1", "::ffff:5", "2001:db8::7", "fe80::1%eth0.7"]
)
def test_the_address_of_a_peer_is_spelled_like_the_same_in_an_option(address):
    assert plain(address) == plain_peer(address)

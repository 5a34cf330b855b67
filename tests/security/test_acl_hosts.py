"""ACLs whose host is a network. The expected values are those of Kafka 4.4's `CidrUtils`."""

import random
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_network

import pytest

from kbroker.security.acl_hosts import network_of, why_invalid
from kbroker.security.acl_index import AclIndex
from kbroker.security.acls import Operation, Resource
from tests.support.acls import allow, deny
from tests.support.fuzzing import ROUNDS, SEED, mutated


def index_of(*acls, **options):
    index = AclIndex(**options)
    for acl in acls:
        index.add(acl)
    return index


def writes(index, ip):
    """Tell whether anne may write to the topic t. InitProducerId must come to the same answer."""
    allowed = bool(index.operations("User:anne", ip, Resource.TOPIC, "t") >> Operation.WRITE & 1)
    assert allowed == index.allows_some("User:anne", ip, Operation.WRITE, Resource.TOPIC)
    return allowed


@pytest.mark.parametrize(
    "host, inside, outside",
    [
        ("192.0.2.0/24", "192.0.2.0 192.0.2.255", "192.0.1.255 192.0.3.0 ::c000:200"),
        ("192.0.2.77/24", "192.0.2.0 192.0.2.255", "192.0.3.0"),
        ("192.0.2.7/32", "192.0.2.7", "192.0.2.6"),
        ("010.0.0.0/08", "10.9.9.9", "8.0.0.1"),
        ("0.0.0.0/0", "127.0.0.1 255.255.255.255", "::1"),
        ("::/0", "::1 2001:db8::1", "127.0.0.1"),
        ("2001:DB8:0:0:0:0:0:0/127", "2001:db8:: 2001:db8::1", "2001:db8::2"),
        ("[02001:db8::]/+032", "2001:db8:ffff::", "2001:db9::"),
        ("fe80::%1/10", "fe80::1", "fec0::"),
    ],
)
def test_a_network_holds_both_its_ends_and_no_address_of_the_other_family(host, inside, outside):
    allowing = index_of(allow("WRITE", "TOPIC", "t", host=host))
    denying = index_of(allow("WRITE", "TOPIC", "t"), deny("ALL", "TOPIC", "*", user="*", host=host))

    assert why_invalid(host) is None
    for ip in f"{inside} {outside}".split():
        expected = ip in inside.split()
        assert (expected, not expected) == (writes(allowing, ip), writes(denying, ip)), ip


@pytest.mark.parametrize(
    "host",
    [
        *("", "/", "/8", "*/0", "localhost/8", "10/8", "256.0.0.0/8", " 10.0.0.0/8"),
        *(f"10.0.0.0/{length}" for length in ("", "33", "008", "-1", "255.0.0.0", "8/8", "8\n")),
        *("::/129", "::/-1", "::ffff:10.0.0.0/104"),
        pytest.param("::/" + "0" * 30_000 + "x", id="long"),
    ],
)
def test_a_malformed_network_is_refused_and_a_stored_one_matches_nobody(host):
    acl = allow("WRITE", "TOPIC", "t", host=host)
    index = index_of(acl)

    assert why_invalid(host)
    assert not any(writes(index, ip) for ip in ("10.0.0.0", "127.0.0.1", "::1"))
    index.remove(acl)


@pytest.mark.parametrize("host", ["*", "10.0.0.1", "10.0.0.0/8"])
@pytest.mark.parametrize("user", ["anne", "*"])
@pytest.mark.parametrize("name, prefixed", [("t", False), ("*", False), ("t", True)])
def test_every_form_of_a_denial_beats_an_exact_permission(name, prefixed, user, host):
    denial = deny("WRITE", "TOPIC", name, user=user, host=host, prefixed=prefixed)
    index = index_of(allow("WRITE", "TOPIC", "t", host="10.0.0.1"), denial)

    for networks_allow in (True, False):
        index.let_networks_allow(networks_allow)
        assert not writes(index, "10.0.0.1")
    index.remove(denial)
    assert writes(index, "10.0.0.1")


def test_a_permission_for_a_network_is_only_for_its_user():
    assert not writes(index_of(allow("WRITE", "TOPIC", "t", user="bob", host="10.0.0.0/8")), "10.0.0.1")


def test_a_permission_that_is_not_in_effect_yet_still_closes_its_resource():
    index = index_of(allow("WRITE", "TOPIC", "*", host="10.0.0.0/8"), open_by_default=True)
    index.let_networks_allow(False)

    assert (False, False) == (writes(index, "10.0.0.1"), writes(index, "11.0.0.1"))


@pytest.mark.parametrize("kind, bits", [(IPv4Address, 32), (IPv6Address, 128)])
def test_overlapping_networks_decide_as_a_reading_of_all_does_while_they_come_and_go(kind, bits):
    chance, index, acls = random.Random(1), AclIndex(), set()
    addresses = [kind((10 << bits - 8) + number) for number in range(32)]
    for _ in range(200):
        host = f"{chance.choice(addresses)}/{bits - chance.randrange(6)}"
        new = chance.choice([allow, allow, deny])("WRITE", "TOPIC", "t", host=host)
        index.add(new)
        acls.add(new)
        if len(acls) > 5:
            acls.remove(gone := chance.choice(sorted(acls)))
            index.remove(gone)

        for ip in chance.sample(addresses, 4):
            effects = {acl.permission.name for acl in acls if ip in ip_network(acl.host, strict=False)}
            assert ({"ALLOW"} == effects) == writes(index, str(ip))


@pytest.mark.parametrize("host", [b"192.0.2.0/24", b"2001:db8::192.0.2.1/112"])
def test_a_mutated_host_is_refused_or_names_a_network_that_python_reads_alike(host):
    chance = random.Random(SEED)
    for _ in range(ROUNDS):
        text = mutated(chance, host).decode(errors="replace")
        found = network_of(text)
        assert bool(why_invalid(text)) == (found is None and ("/" in text or not text))
        with suppress(ValueError):
            other = ip_network(text, strict=False)
            assert not found or found.prefix << found.bits - found.length == int(other.network_address)

"""Seeded properties of the Hello: its bytes, the rules of admission, and a broker that gets damaged ones.

KBROKER_FUZZ_EXAMPLES makes the runs longer.
"""

import os
import random
import socket
from contextlib import suppress
from uuid import UUID

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kbroker.errors import ProtocolError
from kbroker.model import Endpoint
from kbroker.peers import handshakes
from kbroker.peers.admission import check_certificate, check_hello
from kbroker.peers.messages import HEADER, PLAIN_PREAMBLE, Begin, Hello, News, Refusal, decode, frame_of

EXAMPLES = int(os.environ.get("KBROKER_FUZZ_EXAMPLES", "200"))
seeded = settings(derandomize=True, max_examples=EXAMPLES)

HELLO = Hello(7, UUID(int=7), "ours", (0, 1, 2), ())
hellos = st.builds(
    Hello,
    node_id=st.integers(0, 3),
    incarnation=st.integers(0, 9).map(lambda number: UUID(int=number)),
    cluster_id=st.sampled_from([None, "ours", "theirs"]),
    voters=st.sampled_from([(0, 1, 2), (0, 1, 2), (0, 1, 3)]),
    endpoints=st.tuples(st.builds(Endpoint, st.text(), st.text(), st.integers(1, 65535), st.just("SSL"))),
    version_min=st.integers(1, 2),
    version_max=st.integers(1, 3),
    to=st.none() | st.integers(0, 3),
    link=st.booleans(),
)


def damaged(data, chance):
    at = chance.randrange(len(data))
    return data[:at] + chance.randbytes(chance.randrange(5)) + data[at + chance.randrange(5) :]


@seeded
@given(hellos)
def test_a_hello_is_read_as_it_was_written_even_with_a_later_versions_field(hello):
    fields = msgspec.msgpack.decode(frame_of(hello)[HEADER.size :])

    assert hello == decode(0, msgspec.msgpack.encode(fields | {"later": [1]}))


@seeded
@given(hellos, hellos)
def test_both_ends_admit_each_other_exactly_when_all_fits(a, b):
    fits = (
        a.node_id != b.node_id
        and a.incarnation != b.incarnation
        and (a.voters == b.voters or a.cluster_id is not None or b.cluster_id is not None)
        and {a.cluster_id, b.cluster_id} != {"ours", "theirs"}
        and any(all(each.version_min <= n <= each.version_max for each in (a, b)) for n in range(4))
        and a.to in (None, b.node_id)
        and b.to in (None, a.node_id)
    )

    assert (fits, fits) == (check_hello(a, b, None) is None, check_hello(b, a, a.incarnation) is None)
    assert check_hello(a, b, UUID(int=99)) is not None


def test_damaged_bytes_are_a_message_or_a_protocol_error():
    chance = random.Random(1)
    endpoints = (Endpoint("SSL", "kafka-0", 9093, "SSL"),)
    messages = [HELLO, Refusal("busy", "why"), Begin(), News("ours", {0: endpoints})]
    payloads = [frame_of(message)[HEADER.size :] for message in messages] + [b"\x81\xa1x" + b"\x91" * 15_000]
    refused = 0
    for _ in range(EXAMPLES * 50):
        try:
            decode(0, damaged(chance.choice(payloads), chance))
        except ProtocolError:
            refused += 1

    assert 0 < refused < EXAMPLES * 50


def has_ended(sock):
    with suppress(ConnectionResetError):
        try:
            return not sock.recv(1 << 16, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return False
    return True


@pytest.mark.slow
def test_damaged_and_misplaced_hellos_leave_the_links_of_others_alone(stage, caplog):
    a, _ = stage.linked(stage.start(0, cluster_id="ours"), stage.start(1, cluster_id="ours"))
    chance = random.Random(2)
    frames = [frame_of(each) for each in (HELLO, HELLO, Begin(), Refusal("x", "y\nz"), News(None, {}))]
    for _ in range(EXAMPLES):
        with socket.create_connection(stage.voters[0]) as sock:
            sock.sendall(PLAIN_PREAMBLE + damaged(b"".join(chance.choices(frames, k=2)), chance))
            sock.shutdown(socket.SHUT_WR)
            stage.until(lambda: has_ended(sock))

    assert ("disconnected", 1) not in a.events
    assert [] == [line for line in caplog.records if line.levelname == "ERROR" or "\n" in line.getMessage()]


@pytest.mark.parametrize("sent", [b"", b"\x7f\xff\xff\xff\0"], ids=["nothing", "a huge frame"])
def test_a_connection_without_a_hello_is_closed(stage, monkeypatch, sent):
    monkeypatch.setattr(handshakes, "HANDSHAKE_SECONDS", 600 if sent else 0.05)
    stage.start(0)

    with socket.create_connection(stage.voters[0]) as sock:
        sock.sendall(PLAIN_PREAMBLE + sent)
        stage.until(lambda: has_ended(sock))


@pytest.mark.parametrize(
    "name",
    [
        ("DNS", "urn:kbroker:broker"),
        ("URI", "urn:kbroker:broker:10"),
        ("URI", "urn:kbroker:brokers"),
        ("DNS", "*.test"),
    ],
)
def test_a_name_that_only_resembles_a_brokers_is_refused(name):
    assert check_certificate({"subjectAltName": (name,)}, 1, ["kafka.test"]) is not None

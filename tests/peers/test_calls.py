"""Frames of calls between brokers that are cut or mutated are refused as such."""

import os
from types import SimpleNamespace

import msgspec
from hypothesis import given, settings
from hypothesis import strategies as st

from kbroker.coordination.calls import Calls
from kbroker.errors import ProtocolError
from kbroker.model import TopicPartition
from kbroker.peers.calls import PeerCalls
from kbroker.transactions.methods import ASK_CONSENT, AskConsent
from tests.support.storage import ManualClock

REQUEST = AskConsent("id", 7, 0, [(TopicPartition("t", 0), bytes(16), 3)], True)
FRAME = bytes(16) + (1).to_bytes(8, "big") + (1).to_bytes(2, "big") + msgspec.msgpack.encode(REQUEST)


def served(frame):
    """Return the requests that a frame is taken for; None if it closes the connection."""
    receivers, requests = [], []
    connections = SimpleNamespace(serve_connections=lambda on_frame, *_: receivers.append(on_frame))
    calls = Calls(0, PeerCalls(connections, session=bytes(16), clock=ManualClock()))
    calls.serve(ASK_CONSENT, lambda request, _: requests.append(request))
    try:
        receivers[0](None, memoryview(b"size" + frame + b"next"), 4, 4 + len(frame))
    except ProtocolError:
        return None
    return requests


def test_a_whole_call_is_served_and_a_cut_one_is_not():
    assert [REQUEST] == served(FRAME)
    assert [None] * len(FRAME) == [served(FRAME[:size]) for size in range(len(FRAME))]


@settings(max_examples=int(os.environ.get("KBROKER_FUZZ_EXAMPLES", "200")))
@given(st.integers(0, len(FRAME)), st.integers(0, 8), st.binary(max_size=12))
def test_a_mutated_call_is_served_or_refused(at, removed, inserted):
    found = served(FRAME[:at] + inserted + FRAME[at + removed :])

    assert found is None or [AskConsent] == [type(each) for each in found]

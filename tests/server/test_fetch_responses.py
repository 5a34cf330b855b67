"""The frame of a waiting consumer's Fetch has the bytes that the declared encoder gives."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.errors import ErrorCode
from kbroker.protocol.frames import encode_response
from kbroker.protocol.messages.fetch import (
    AbortedTransaction,
    EpochEndOffset,
    FetchableTopicResponse,
    FetchResponse,
)
from kbroker.server.fetch_responses import (
    FIRST_WITH_TOPIC_IDS,
    JOINED_BYTES_MAX,
    PartitionFetchResponse,
    plain_frame,
)
from kbroker.storage.segments.region import Region

DATA = bytes(range(251)) * 600
TOPIC = b"t" * 16
IN_MEMORY = SimpleNamespace(from_memory=lambda at, size: DATA[at : at + size])
ON_DISK = SimpleNamespace(from_memory=lambda at, size: None)
VERSIONS = range(FIRST_WITH_TOPIC_IDS, FetchResponse.VALID[1] + 1)


def region(file, size: int) -> Region:
    return Region(SimpleNamespace(truncations=0), file, 7, size)


def sent(encoded) -> bytes:
    parts = [encoded] if isinstance(encoded, bytes) else encoded
    return b"".join(DATA[each.at : each.at + each.size] if type(each) is Region else each for each in parts)


def declared(responses, session_id: int, correlation_id: int, version: int) -> bytes:
    topics = [
        FetchableTopicResponse(
            topic_id=topic, partitions=[each.message() for each in responses if each.topic == topic]
        )
        for topic in dict.fromkeys(each.topic for each in responses)
    ]
    response = FetchResponse(session_id=session_id, responses=topics)
    return sent(encode_response(response, version, correlation_id))


sizes = st.sampled_from([1, 126, 127, 128, 1_100, 16_382, 16_383, 16_384, JOINED_BYTES_MAX])
offsets = st.integers(0, 2**63 - 1)
plain_responses = st.builds(
    PartitionFetchResponse,
    st.sampled_from([TOPIC, b"u" * 16]),
    st.integers(0, 2**31 - 1),
    offsets,
    offsets,
    offsets,
    records=st.binary(max_size=3) | st.builds(region, st.sampled_from([IN_MEMORY, ON_DISK]), sizes),
    aborted=st.sampled_from([None, []]),
)


@given(st.lists(plain_responses, max_size=4), st.integers(0, 2**31 - 1), st.integers(-(2**31), 2**31 - 1))
def test_a_plain_frame_is_the_declared_one_in_every_version(responses, session_id, correlation_id):
    frame = sent(plain_frame(responses, session_id, correlation_id))

    assert {frame} == {declared(responses, session_id, correlation_id, version) for version in VERSIONS}


def test_counts_of_topics_and_partitions_may_take_two_bytes():
    responses = [PartitionFetchResponse(TOPIC, index, 3, 2, 1) for index in range(127)]
    responses += [PartitionFetchResponse(bytes(15) + bytes([number]), 0, 3, 2, 1) for number in range(127)]

    assert declared(responses, 5, 6, FIRST_WITH_TOPIC_IDS) == plain_frame(responses, 5, 6)


@pytest.mark.parametrize(("size", "kind"), [(JOINED_BYTES_MAX, bytes), (JOINED_BYTES_MAX + 1, list)])
def test_only_a_small_response_takes_its_records_from_memory_before_it_is_sent(size, kind):
    response = PartitionFetchResponse(TOPIC, 0, 3, 2, 1, records=region(IN_MEMORY, size))

    assert kind is type(plain_frame([response], 5, 6))


@pytest.mark.parametrize(
    "unusual",
    [
        {"error_code": ErrorCode.OFFSET_OUT_OF_RANGE},
        {"diverging_epoch": EpochEndOffset(epoch=1, end_offset=2)},
        {"read_replica": 0},
        {"aborted": [AbortedTransaction(producer_id=1, first_offset=2)]},
    ],
)
def test_a_refusal_or_an_aborted_transaction_is_left_to_the_declared_encoder(unusual):
    responses = [
        PartitionFetchResponse(TOPIC, 0, 3, 2, 1),
        PartitionFetchResponse(TOPIC, 1, 3, 2, 1, **unusual),
    ]

    assert plain_frame(responses, 5, 6) is None

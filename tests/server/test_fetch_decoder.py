"""Whatever the compiled Fetch decoder accepts has the same values as the general decoder returns."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker import is_compiled
from kbroker.protocol.codec import decode, decoder_of, encode_body
from kbroker.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchTopic,
    ForgottenTopic,
    ReplicaState,
)
from kbroker.server.apis import APIS
from kbroker.server.fetch_decoder import FIRST_WITH_REPLICA_STATE, LAST_VERSION, SmallRequest, decode_small
from kbroker.server.fetch_responses import FIRST_WITH_TOPIC_IDS
from tests.support.fuzzing import ROUNDS, SEED, mutated

TOPIC = b"t" * 16
VERSIONS = range(FIRST_WITH_TOPIC_IDS, LAST_VERSION + 1)
SKIPPED_FIELDS = {"cluster_id", "log_start_offset", "replica_directory_id", "high_watermark"}

int32s, int64s = st.integers(-(2**31), 2**31 - 1), st.integers(-(2**63), 2**63 - 1)
partitions = st.fixed_dictionaries(
    dict.fromkeys(["partition", "current_leader_epoch", "last_fetched_epoch", "partition_max_bytes"], int32s)
    | dict.fromkeys(["fetch_offset", "log_start_offset"], int64s)
).map(lambda fields: FetchPartition(**fields))
topics = st.fixed_dictionaries(
    {"topic_id": st.binary(min_size=16, max_size=16), "partitions": st.lists(partitions, max_size=2)}
).map(lambda fields: FetchTopic(**fields))
requests = st.fixed_dictionaries(
    dict.fromkeys(
        ["replica_id", "max_wait_ms", "min_bytes", "max_bytes", "session_id", "session_epoch"], int32s
    )
    | {
        "isolation_level": st.integers(-128, 127),
        "topics": st.lists(topics, max_size=2),
        "rack_id": st.text(max_size=5),
    }
).map(lambda fields: FetchRequest(**fields))


def values_of(decoded, declared=FetchRequest) -> dict:
    """Return the fields of either decoder's result."""
    values = {}
    for field in declared.FIELDS:
        if field.name not in SKIPPED_FIELDS:
            value = getattr(decoded, field.name)
            is_nested = field.of in (FetchTopic, FetchPartition)
            values[field.name] = [values_of(each, field.of) for each in value] if is_nested else value
    return values


def topic_of(count: int, **fields) -> FetchTopic:
    return FetchTopic(
        topic_id=TOPIC, partitions=[FetchPartition(partition=index, **fields) for index in range(count)]
    )


def served_decoder(version: int):
    return APIS[FetchRequest.API_KEY].load_fast_decoder(version, decoder_of(FetchRequest, version))


def test_the_decoder_knows_the_newest_version():
    assert FetchRequest.VALID[1] == LAST_VERSION


@pytest.mark.slow
@given(requests)
def test_a_usual_request_is_decoded_in_every_version(fetch):
    for version in VERSIONS:
        if version >= FIRST_WITH_REPLICA_STATE:
            fetch.replica_id = -1

        assert values_of(fetch) == values_of(decode_small(memoryview(encode_body(fetch, version)), version))


@pytest.mark.parametrize("version", [FIRST_WITH_TOPIC_IDS, LAST_VERSION])
def test_a_damaged_request_is_accepted_only_with_the_values_of_the_general_decoder(version):
    body = encode_body(FetchRequest(topics=[topic_of(2), topic_of(1)], rack_id="zone"), version)
    accepted = 0
    for at in range(len(body)):
        assert decode_small(memoryview(body)[:at], version) is None
        for replacement in (b"", b"\0", b"\1", b"\2", b"\x7f", b"\x80", b"\x8f", b"\xff", b"\x82\0"):
            damaged = body[:at] + replacement + body[at + 1 :]
            small = decode_small(memoryview(damaged), version)
            if small is not None:
                accepted += 1
                assert values_of(decode(FetchRequest, version, damaged)) == values_of(small)
    assert accepted > len(body)


def test_both_decoders_agree_on_mutated_requests():
    chance, request = random.Random(SEED), FetchRequest(topics=[topic_of(2), topic_of(1)], rack_id="zone")
    accepted = 0
    for _ in range(ROUNDS):
        version = chance.choice(VERSIONS)
        body = mutated(chance, encode_body(request, version))
        if (small := decode_small(memoryview(body), version)) is not None:
            accepted += 1
            assert values_of(decode(FetchRequest, version, body)) == values_of(small), body
    assert accepted > ROUNDS // 10


@pytest.mark.parametrize(
    "fields",
    [
        {"replica_state": ReplicaState(replica_id=-2)},
        {"forgotten_topics_data": [ForgottenTopic(topic_id=TOPIC, partitions=[1])]},
        {"rack_id": "r" * 127},
        {"topics": [topic_of(1, high_watermark=5)]},
        {"topics": [topic_of(127)]},
        {"topics": [topic_of(100)] * 5},
    ],
)
def test_an_unusual_or_large_request_is_passed_to_the_general_decoder(fields):
    request = FetchRequest(**fields)
    body = memoryview(encode_body(request, LAST_VERSION))

    assert decode_small(body, LAST_VERSION) is None
    assert request == served_decoder(LAST_VERSION)(body)


@pytest.mark.parametrize("version", [FIRST_WITH_TOPIC_IDS - 1, *VERSIONS])
def test_the_compiled_build_uses_the_decoder_for_versions_with_topic_ids(version):
    decoded = served_decoder(version)(memoryview(encode_body(FetchRequest(), version)))

    assert (SmallRequest if is_compiled() and version in VERSIONS else FetchRequest) is type(decoded)

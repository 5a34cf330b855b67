"""The bench's hand-made requests of groups mean what they say to an independent decoder, and its readers read answers."""

from __future__ import annotations

from bench import group_frames as gf
from kbroker.protocol.frames import encode_response
from kbroker.protocol.messages.groups import (
    HeartbeatResponse,
)
from kbroker.protocol.messages.offsets import (
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)
from tests.bench.decoding import decoded


def test_a_heartbeat_and_the_search_for_a_coordinator_decode():
    beat = decoded(gf.heartbeat("group", 3, "me"))
    assert ("group", 3, "me") == (beat.group_id, beat.generation_id, beat.member_id)
    assert ("group", 0) == (
        decoded(gf.find_coordinator("group")).key,
        decoded(gf.find_coordinator("g")).key_type,
    )


def test_a_commit_is_of_so_many_partitions():
    request = decoded(gf.offset_commit("group", 3, "me", "some-topic", 10))

    assert ("group", 3, "me") == (
        request.group_id,
        request.generation_id_or_member_epoch,
        request.member_id,
    )
    [topic] = request.topics
    assert ("some-topic", list(range(10))) == (
        topic.name,
        [each.partition_index for each in topic.partitions],
    )


def test_a_commits_answer_is_the_one_that_the_load_expects():
    partitions = [OffsetCommitResponsePartition(partition_index=index) for index in range(10)]
    response = OffsetCommitResponse(
        topics=[OffsetCommitResponseTopic(name="some-topic", partitions=partitions)]
    )

    assert encode_response(response, 8, 1) == gf.offset_commit_response("some-topic", 10)


def test_the_error_of_a_response_is_read():
    assert 27 == gf.error_of(encode_response(HeartbeatResponse(error_code=27), 3, 1))

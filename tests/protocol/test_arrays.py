"""`FrozenArray` and `UniformArray` give the same bytes and error codes as the lists that they stand for."""

import pytest

from kbroker.cooperative import run_now
from kbroker.protocol.arrays import FrozenArray, UniformArray
from kbroker.protocol.codec import ELEMENTS_PER_SLICE, encode_body, encode_in_slices
from kbroker.protocol.encoder import UNIFORM_PER_STRUCT
from kbroker.protocol.messages import offsets
from kbroker.protocol.messages.metadata import (
    MetadataResponse,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from kbroker.server.request_meters import compile_error_search


def metadata(*arrays):
    return MetadataResponse(topics=[MetadataResponseTopic(name="t", partitions=each) for each in arrays])


def leaders(*errors):
    return [
        MetadataResponsePartition(error_code=code, partition_index=at, leader_epoch=3, isr_nodes=[1, at])
        for at, code in enumerate(errors)
    ]


def fetched(version, *arrays):
    if version < 8:
        topics = [offsets.OffsetFetchResponseTopic(partitions=each) for each in arrays]
        return offsets.OffsetFetchResponse(topics=topics)
    topics = [offsets.OffsetFetchResponseTopics(partitions=each) for each in arrays]
    return offsets.OffsetFetchResponse(groups=[offsets.OffsetFetchResponseGroup(topics=topics)])


def entry(version, index=0, error=0):
    cls = offsets.OffsetFetchResponsePartition if version < 8 else offsets.OffsetFetchResponsePartitions
    return cls(partition_index=index, committed_offset=-1, metadata="m", error_code=error)


def test_a_frozen_array_keeps_one_encoding_for_each_layout():
    first, second = leaders(0, 5), leaders(0)
    frozen = FrozenArray(first), FrozenArray(second)

    for version in [*range(14), *range(14)]:
        expected = encode_body(metadata(first, second, []), version)
        assert expected == encode_body(metadata(*frozen, []), version)
        assert expected == run_now(encode_in_slices(metadata(*frozen, []), version))

    assert [4, 4] == [len(each.encodings) for each in frozen]


def test_the_structs_of_a_frozen_array_are_read_only_for_its_first_message():
    frozen, search = FrozenArray(leaders(0, 5, 9)), compile_error_search(MetadataResponse)
    expected = encode_body(metadata(frozen), 12)

    frozen[0] = None

    assert expected == encode_body(metadata(frozen), 12)
    assert {5, 9} == search(metadata(frozen))


@pytest.mark.parametrize("version", range(1, 11))
def test_a_uniform_array_is_encoded_like_its_structs(version):
    model = FrozenArray([entry(version, 77)])
    indexes = [[2, 0, 1], [], [5], [-1, 2**31 - 1, -1], list(range(200))]
    uniform = [UniformArray(model, each) for each in indexes]
    lists = [[entry(version, index) for index in each] for each in indexes]

    expected = encode_body(fetched(version, *lists, lists[0]), version)

    assert expected == encode_body(fetched(version, *uniform, lists[0]), version)
    assert expected == run_now(encode_in_slices(fetched(version, *uniform, lists[0]), version))
    assert (lists, [3, 0, 1, 3, 200]) == (list(map(list, uniform)), list(map(len, uniform)))


@pytest.mark.parametrize(("error", "expected"), [(0, None), (29, {29})])
def test_the_error_of_a_uniform_array_is_found_without_building_its_structs(monkeypatch, error, expected):
    monkeypatch.delattr(UniformArray, "__iter__")
    response = fetched(7, UniformArray(FrozenArray([entry(7, error=error)]), [0, 1]))

    assert expected == compile_error_search(offsets.OffsetFetchResponse)(response)


def test_long_uniform_arrays_count_towards_the_encoders_pauses():
    long = UniformArray(FrozenArray([entry(7)]), [0] * (UNIFORM_PER_STRUCT * (ELEMENTS_PER_SLICE + 5)))

    assert 2 == len(list(encode_in_slices(fetched(7, long, long, long), 7)))

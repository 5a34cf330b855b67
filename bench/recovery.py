"""The CPU time that a restarted broker needs until a coordinator with a full segment of history serves."""

from __future__ import annotations

import contextlib
import struct
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from bench import client, group_frames, histories
from bench.brokers import START_S_MAX, Kbroker, Meter
from bench.client import Address
from bench.common import MB, Bench, running
from bench.histories import PARTITIONS, PROBE, PROBED, TOPIC, Setting
from bench.turns import Probe
from kbroker.cluster.names import GROUPS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages import (
    RESPONSES,
    groups,
    metadata,
    offsets,
    producers,
    share_offsets,
    transactions,
)
from kbroker.protocol.records import split_batches
from kbroker.protocol.wire import Message

SEGMENT_BYTES = 100 * 10**6
INDEX_INTERVAL_BYTES = 4096
LOAD_S_MAX = 300
CONFIG = {
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
}


class Coordinator(NamedTuple):
    """A coordinator's log, a history for it, and two requests."""

    topic: str
    history: Callable[[Setting], Iterator[bytes]]
    write: Callable[[Address], bool]  # one record; tells whether that has succeeded
    probe: Callable[[Address], int | None]  # `PROBED`, once the history is loaded


@contextlib.contextmanager
def loaded(
    bench: Bench, name: str, coordinator: str, *, probe: str | None = None, size_bytes: int = SEGMENT_BYTES
) -> Iterator[tuple[Kbroker, float]]:
    """Give a kbroker that has just loaded one of `COORDINATORS`, and its CPU seconds for each 100 MB of that log.

    The time counts from the open port. With `probe`, so does the next report of the broker's `Probe`.
    """
    asked = COORDINATORS[coordinator]
    peer = bench.new_peer(name, config=CONFIG, probe=probe)
    assert isinstance(peer, Kbroker)
    with running(peer):
        client.create_topic(peer.plain, TOPIC, PARTITIONS)
        until(lambda: asked.write(peer.plain), START_S_MAX)
        setting = Setting(topic_id_of(peer.plain), int(time.time() * 1000))
        peer.stop()
        [segment] = (bench.folder / name).glob(f"**/{asked.topic}-0/*.log")
        _fill(segment, list(asked.history(setting)), size_bytes)
        size_bytes = segment.stat().st_size
        peer.launch()
        until(lambda: peer.plain.connect().close() is None, LOAD_S_MAX)
        meter = Meter(peer)
        if probe is not None:
            Probe(peer.pid).report()
        until(lambda: asked.probe(peer.plain) == PROBED, LOAD_S_MAX)
        yield peer, meter.cpu_s() * 100 * MB / size_bytes


def _fill(segment: Path, history: list[bytes], size_bytes: int) -> None:
    """Append a history again and again, with the indexes and the producer snapshot that a clean stop leaves."""
    offset = split_batches(memoryview(segment.read_bytes()))[-1].next_offset
    batches = [
        (batch[8:12] + bytes(4) + batch[16:], int.from_bytes(batch[57:61], "big")) for batch in history
    ]
    newest_ms, index, unindexed = history[0][35:43], [], 0
    with segment.open("ab") as file:
        for _ in range(max(1, size_bytes // sum(map(len, history)))):
            for rest, count in batches:
                if unindexed > INDEX_INTERVAL_BYTES:
                    index.append(struct.pack(">ii", offset + count - 1, file.tell()))
                    unindexed = 0
                unindexed += file.write(offset.to_bytes(8, "big") + rest)
                offset += count
    segment.with_suffix(".index").write_bytes(b"".join(index))
    segment.with_suffix(".timeindex").write_bytes(newest_ms + index[0][:4])
    max(segment.parent.glob("*.snapshot")).rename(segment.with_name(f"{offset:020}.snapshot"))


def until(test: Callable[[], bool], seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(ConnectionRefusedError):
            if test():
                return
        time.sleep(0.02)
    raise TimeoutError(f"the broker did not get there in {seconds} s")


# -- requests


def ask(address: Address, request: Message, version: int) -> Any:
    response = client.ask(address, b"".join(map(bytes, encode_request(request, version, 1, "bench"))))
    return decode_response(RESPONSES[request.API_KEY], version, memoryview(response)[4:])[1]


def topic_id_of(address: Address) -> bytes:
    request = metadata.MetadataRequest(topics=[metadata.MetadataRequestTopic(name=TOPIC)])
    return bytes(ask(address, request, 12).topics[0].topic_id)


def _init_producer(address: Address) -> bool:
    ask(address, groups.FindCoordinatorRequest(key="first", key_type=1), 3)
    request = producers.InitProducerIdRequest(transactional_id="first", transaction_timeout_ms=60_000)
    return not ask(address, request, 2).error_code


def _producer_epoch(address: Address) -> int | None:
    request = transactions.DescribeTransactionsRequest(transactional_ids=[PROBE])
    [state] = ask(address, request, 0).transaction_states
    return None if state.error_code else int(state.producer_epoch)


def _commit(address: Address) -> bool:
    client.ask(address, group_frames.find_coordinator("first"))
    response = client.ask(address, group_frames.offset_commit("first", -1, "", TOPIC, 1))
    return response == group_frames.offset_commit_response(TOPIC, 1)


def _committed_offset(address: Address) -> int | None:
    topic = offsets.OffsetFetchRequestTopic(name=TOPIC, partition_indexes=[0])
    response = ask(address, offsets.OffsetFetchRequest(group_id=PROBE, topics=[topic]), 5)
    return None if response.error_code else int(response.topics[0].partitions[0].committed_offset)


def _reset_start_offset(address: Address) -> bool:
    client.ask(address, group_frames.find_coordinator(PROBE))
    partition = share_offsets.AlterShareGroupOffsetsRequestPartition(partition_index=0, start_offset=0)
    topic = share_offsets.AlterShareGroupOffsetsRequestTopic(topic_name=TOPIC, partitions=[partition])
    response = ask(address, share_offsets.AlterShareGroupOffsetsRequest(group_id=PROBE, topics=[topic]), 0)
    return not response.error_code and not response.responses[0].partitions[0].error_code


def _start_offset(address: Address) -> int | None:
    topic = share_offsets.DescribeShareGroupOffsetsRequestTopic(topic_name=TOPIC, partitions=[0])
    group = share_offsets.DescribeShareGroupOffsetsRequestGroup(group_id=PROBE, topics=[topic])
    [response] = ask(address, share_offsets.DescribeShareGroupOffsetsRequest(groups=[group]), 0).groups
    return None if response.error_code else int(response.topics[0].partitions[0].start_offset)


COORDINATORS = {
    "transactions": Coordinator(TRANSACTIONS_TOPIC, histories.transactions, _init_producer, _producer_epoch),
    "groups": Coordinator(GROUPS_TOPIC, histories.groups, _commit, _committed_offset),
    "shares": Coordinator(SHARE_STATE_TOPIC, histories.shares, _reset_start_offset, _start_offset),
}

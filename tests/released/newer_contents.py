"""Transactions, consumer groups and share groups, read over the wire: what the expectations hold under `newer`.

Each function takes one connection to each broker. An error code fails an assertion, so that `retried` tries again.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from tests.released import contents as read
from tests.released.cluster_contents import partitions
from tests.released.contents import FETCH, FETCH_BYTES, LATEST, LIST_GROUPS, OFFSET_FETCH
from tests.released.wire import MemoryRecords, Wire

if TYPE_CHECKING:
    from kbroker.model import PartitionKey

FIND_COORDINATOR, DESCRIBE_TRANSACTIONS, LIST_TRANSACTIONS = 10, 65, 66
CONSUMER_GROUP_DESCRIBE, SHARE_GROUP_DESCRIBE, DESCRIBE_SHARE_GROUP_OFFSETS = 69, 77, 90
GROUP, TRANSACTION = 0, 1  # key types of FindCoordinator
READ_COMMITTED = 1


def coordinator_of(wires: Sequence[Wire], key: str, kind: int = GROUP) -> Wire:
    (found,) = wires[0].ask(FIND_COORDINATOR, 4, key_type=kind, coordinator_keys=[key]).coordinators
    return wires[checked(found).node_id]


def leader_of(wires: Sequence[Wire], tp: PartitionKey) -> Wire:
    leader = partitions(wires[0])[tp].leader_id
    assert leader >= 0, f"no leader: {tp}"
    return wires[leader]


def checked(response: Any) -> Any:
    assert not response.error_code, response
    return response


def transactions(wires: Sequence[Wire]) -> dict[str, Any]:
    """Return the state, producer and partitions of each transactional id."""
    found = {}
    for wire in wires:
        ids = [each.transactional_id for each in checked(wire.ask(LIST_TRANSACTIONS, 0)).transaction_states]
        for each in wire.ask(DESCRIBE_TRANSACTIONS, 0, transactional_ids=ids).transaction_states:
            found[checked(each).transactional_id] = {
                "state": each.transaction_state,
                "producer_id": each.producer_id,
                "producer_epoch": each.producer_epoch,
                "timeout_ms": each.transaction_timeout // timedelta(milliseconds=1),
                "partitions": sorted(f"{of.topic}:{index}" for of in each.topics for index in of.partitions),
            }
    return found


def committed_records(wires: Sequence[Wire], name: str) -> list[list[Any]]:
    """Return what a consumer with `read_committed` gets from a partition such as "ledger:0"."""
    topic, _, index = name.rpartition(":")
    return read.records_of(
        list(_committed_batches(leader_of(wires, (topic, int(index))), topic, int(index))), 0
    )


def _committed_batches(leader: Wire, topic: str, partition: int) -> Iterator[Any]:
    offset = 0
    while True:
        asked = {"partition": partition, "fetch_offset": offset, "partition_max_bytes": FETCH_BYTES}
        limits = {"max_bytes": FETCH_BYTES, "session_epoch": -1, "isolation_level": READ_COMMITTED}
        response = leader.ask(FETCH, 11, topics=[{"topic": topic, "partitions": [asked]}], **limits)
        found = checked(response.responses[0].partitions[0])
        aborts = [(each.producer_id, each.first_offset) for each in found.aborted_transactions or ()]
        fetched, before = MemoryRecords(bytes(found.records or b"")), offset
        while (batch := fetched.next_batch()) is not None:
            begun = [each for each in aborts if each[0] == batch.producer_id and each[1] < batch.next_offset]
            if batch.is_control_batch:  # ends its producer's transaction
                aborts = [each for each in aborts if each not in begun]
            elif not begun:
                yield batch
            offset = batch.next_offset
        if offset == before:
            return


def committed_offsets(wires: Sequence[Wire], group: str) -> dict[PartitionKey, int]:
    asked = [{"group_id": group, "topics": None}]
    (found,) = coordinator_of(wires, group).ask(OFFSET_FETCH, 8, groups=asked).groups
    return {
        (topic.name, each.partition_index): checked(each).committed_offset
        for topic in checked(found).topics
        for each in topic.partitions
    }


def groups(wires: Sequence[Wire]) -> dict[str, Any]:
    """Return the members of each consumer group and share group, and its offset, lag and client by partition."""
    return {
        each.group_id: _group(wires, wire, each.group_id, each.group_type.lower())
        for wire in wires
        for each in checked(wire.ask(LIST_GROUPS, 5, types_filter=["consumer", "share"])).groups
    }


def _group(wires: Sequence[Wire], coordinator: Wire, name: str, kind: str) -> dict[str, Any]:
    key = SHARE_GROUP_DESCRIBE if kind == "share" else CONSUMER_GROUP_DESCRIBE
    group = checked(coordinator.ask(key, 1, group_ids=[name]).groups[0])
    clients = {
        (topic.topic_name, index): member.client_id
        for member in group.members
        for topic in member.assignment.topic_partitions
        for index in topic.partitions
    }
    progress = _share_progress(coordinator, name) if kind == "share" else _progress(wires, name)
    return {
        "type": kind,
        "state": group.group_state,
        "epoch": group.group_epoch,
        "protocol": group.assignor_name,
        "members": [
            [each.member_id, getattr(each, "instance_id", None), each.client_id, each.member_epoch]
            for each in sorted(group.members, key=lambda member: member.member_id)
        ],
        "partitions": {read.name_of(tp): [*at, clients.get(tp)] for tp, at in progress.items()},
    }


def _progress(wires: Sequence[Wire], group: str) -> dict[PartitionKey, tuple[int, int]]:
    return {
        tp: (offset, read.offset_at(leader_of(wires, tp), tp, LATEST)[0] - offset)
        for tp, offset in committed_offsets(wires, group).items()
    }


def _share_progress(coordinator: Wire, group: str) -> dict[PartitionKey, tuple[int, int]]:
    asked = [{"group_id": group, "topics": None}]
    (found,) = coordinator.ask(DESCRIBE_SHARE_GROUP_OFFSETS, 1, groups=asked).groups
    return {
        (topic.topic_name, each.partition_index): (checked(each).start_offset, each.lag)
        for topic in checked(found).topics
        for each in topic.partitions
    }

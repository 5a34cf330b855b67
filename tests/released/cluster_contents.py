"""Everything that a cluster stores, read from each of its brokers: what `expected.json` holds in `data/N/three`."""

from __future__ import annotations

import time
from collections import ChainMap
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from tests.released import contents as read
from tests.released.contents import EARLIEST, LATEST, METADATA
from tests.released.wire import LIMIT_S, Wire, records_in

if TYPE_CHECKING:
    from kbroker.model import PartitionKey

DESCRIBE_ACLS, DESCRIBE_USERS = 29, 50
ANY = 1  # in a filter of ACLs


def cluster_contents(wires: Sequence[Wire]) -> dict[str, Any]:
    """Read all of it, with one connection to each broker. An error code of a cluster that has just started is retried."""
    return retried(lambda: _contents(wires))


def retried(read_once: Callable[[], Any]) -> Any:
    """Return the first result that comes without a failed assertion."""
    deadline = time.monotonic() + LIMIT_S
    while True:
        try:
            return read_once()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.1)


def partitions(wire: Wire) -> dict[PartitionKey, Any]:
    """Return the metadata of each partition."""
    topics = wire.ask(METADATA, 12, topics=None).topics
    return {(topic.name, each.partition_index): each for topic in topics for each in topic.partitions}


def _contents(wires: Sequence[Wire]) -> dict[str, Any]:
    views = partitions(wires[0])
    assert all(views == partitions(wire) for wire in wires[1:]), "the brokers' metadata differ"
    for tp, view in views.items():
        assert set(view.replica_nodes) == set(view.isr_nodes), f"not all replicas are in sync: {tp}: {view}"
        assert view.leader_id >= 0, f"no leader: {tp}"
    found: dict[str, Any] = {
        "groups": dict(ChainMap(*map(read.groups, wires))),
        "brokers": {id: _of_broker(wire, id) for id, wire in enumerate(wires)},
        "producers": [],
    }
    for tp, view in sorted(views.items()):
        if not tp[0].startswith("__"):
            kinds = _of_partition(wires, tp, view)
            found["producers"] += kinds.pop("producers")
            for kind, value in kinds.items():
                found.setdefault(kind, {})[read.name_of(tp)] = value
    assert views == partitions(wires[0]), "a leader has changed meanwhile"
    return found


def _of_broker(wire: Wire, id: int) -> dict[str, Any]:
    metadata = wire.ask(METADATA, 12, topics=None)
    topics = {
        topic.name: {
            "id": str(topic.topic_id),
            "replicas": {each.partition_index: each.replica_nodes for each in topic.partitions},
        }
        for topic in metadata.topics
    }
    return {
        "cluster": metadata.cluster_id,
        "topics": topics,
        "configs": read.configs(wire, topics, id),
        "quotas": read.quotas(wire),
        "acls": _acls(wire),
        "users": {
            user.user: sorted((each.mechanism, each.iterations) for each in user.credential_infos)
            for user in wire.ask(DESCRIBE_USERS, 0, users=None).results
        },
    }


def _acls(wire: Wire) -> list[tuple[Any, ...]]:
    """Return each ACL as the fields of CreateAcls."""
    every = dict.fromkeys(
        ("resource_type_filter", "pattern_type_filter", "operation", "permission_type"), ANY
    )
    return sorted(
        (
            on.resource_type,
            on.resource_name,
            on.pattern_type,
            acl.principal,
            acl.host,
            acl.operation,
            acl.permission_type,
        )
        for on in wire.ask(DESCRIBE_ACLS, 3, **every).resources
        for acl in on.acls
    )


def _of_partition(wires: Sequence[Wire], tp: PartitionKey, view: Any) -> dict[str, Any]:
    leader = wires[view.leader_id]
    start, end = (read.offset_at(leader, tp, which)[0] for which in (EARLIEST, LATEST))
    stored = list(read.batches(leader, tp, start, end))
    return {
        "offsets": [start, end],
        "records": read.records_of(stored, start),
        "times": read.found_by_time(leader, tp),
        "producers": read.producers_of({tp: stored}),
        "epochs": {
            epoch: read.end_of_epoch(leader, tp, epoch)
            for epoch in {each.leader_epoch for each in stored if each.records_count}
        },
        "replicas": {
            id: [
                [record.offset, batch.leader_epoch, read.text_of(record.value)]
                for batch in read.batches(wires[id], tp, start, end)
                for record in records_in(batch)
                if record.offset >= start
            ]
            for id in view.replica_nodes
        },
    }

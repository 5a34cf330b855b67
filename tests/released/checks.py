"""Compare what a broker serves with what a release has stored, and write on from there."""

from __future__ import annotations

import copy
import json
from typing import Any

from tests.released.contents import contents
from tests.released.wire import Wire, batch_of

PRODUCE, INIT_PRODUCER_ID = 0, 22
ALL = -1
NO_PRODUCER = (-1, -1, -1)
# Earlier than the time that `contents` looks up, and than the last record of each log: no segment rolls by it.
WRITTEN_MS = 1_577_836_800_000
NAMED_AT_MOST = 20


def produce(
    wire: Wire,
    partition_name: str,
    *values: str,
    timestamp: int,
    producer: tuple[int, int, int] = NO_PRODUCER,
) -> Any:
    """What the broker answers to a batch of these values."""
    topic, _, partition = partition_name.rpartition(":")
    batch = batch_of(
        *((b"key", value.encode(), []) for value in values), timestamp=timestamp, producer=producer
    )
    asked = [{"name": topic, "partition_data": [{"index": int(partition), "records": batch}]}]
    response = wire.ask(PRODUCE, 9, acks=ALL, timeout=30_000, topic_data=asked)
    found = response.responses[0].partition_responses[0]
    assert not found.error_code, f"{partition_name}: {found}"
    return found


def differences(expected: Any, found: Any, path: str = "") -> list[str]:
    """Each value that is another one, by its name."""
    if isinstance(expected, dict) and isinstance(found, dict):
        named = [
            differences(expected.get(key), found.get(key), f"{path} / {key}") for key in {**expected, **found}
        ]
        return [line for lines in named for line in lines]
    if isinstance(expected, list) and isinstance(found, list) and len(expected) == len(found) > 0:
        named = [
            differences(*pair, f"{path} / {index}")
            for index, pair in enumerate(zip(expected, found, strict=True))
        ]
        return [line for lines in named for line in lines]
    return [] if expected == found else [f"{path[3:]}: {_short(expected)} became {_short(found)}"]


def _short(value: Any) -> str:
    text = json.dumps(value, ensure_ascii=False)
    return text if len(text) < 200 else f"{text[:200]}..."


def assert_holds(expected: dict[str, Any], wire: Wire) -> None:
    """See that all of it is there, and nothing else of its kind."""
    assert_same(expected, contents(wire))


def assert_same(expected: dict[str, Any], found: dict[str, Any]) -> None:
    """Compare each kind of content that is expected."""
    found = json.loads(json.dumps(found))
    lines = differences(expected, {kind: found[kind] for kind in expected})
    more = [f"... and {len(lines) - NAMED_AT_MOST} more"] if len(lines) > NAMED_AT_MOST else []
    assert not lines, "\n".join(["differences:", *lines[:NAMED_AT_MOST], *more])


def repeat_last_batches(expected: dict[str, Any], wire: Wire) -> None:
    """Send idempotent producers' last batches again, as after an answer that was lost."""
    for last in expected["producers"]:
        partition_name, state = (
            f"{last['topic']}:{last['partition']}",
            (last["id"], last["epoch"], last["last"]),
        )
        response = produce(
            wire, partition_name, *["again"] * last["count"], timestamp=WRITTEN_MS, producer=state
        )
        assert last["base"] == response.base_offset, f"{partition_name} took a repeated batch for a new one"


def write_more(expected: dict[str, Any], wire: Wire) -> dict[str, Any]:
    """Write to every partition, as the producers that were there and as new ones; what must be there then."""
    expected = copy.deepcopy(expected)
    new = wire.ask(INIT_PRODUCER_ID, 4, transactional_id=None, transaction_timeout_ms=1000)
    for last in expected["producers"]:
        assert new.producer_id > last["id"], "a new producer got the id of an old one"

    last_by_partition = {f"{last['topic']}:{last['partition']}": last for last in expected["producers"]}
    for partition_name, found in expected["records"].items():
        start, end = expected["offsets"][partition_name]
        timestamp, producer = WRITTEN_MS, NO_PRODUCER
        if last := last_by_partition.get(partition_name):
            last |= {"last": last["last"] + last["count"], "base": end, "count": 1}
            timestamp, producer = found[-1][1], (last["id"], last["epoch"], last["last"])
        response = produce(wire, partition_name, "new", timestamp=timestamp, producer=producer)
        assert end == response.base_offset, (
            f"{partition_name} ended at {end}, a new record got {response.base_offset}"
        )
        appended = response.log_append_time
        kind, timestamp = (0, timestamp) if appended is None else (1, round(appended.timestamp() * 1000))
        found.append([end, timestamp, kind, "key", "new", []])
        expected["offsets"][partition_name] = [start, end + 1]
    return expected


def records_in(wire):
    return contents(wire)["records"]

"""A killed broker of version 0.21.0, and its bucket, with batches that Produce now rejects. They stay as readable as then.

Each batch has two records, one millisecond apart. Either its first record or its compressed frame is malformed.
`jobs` and `tiered` have all kinds, and `keys` has those that a compacted topic accepted.

python -m tests.released.test_malformed_batches    writes the archive; this needs version 0.21.0 or older
"""

from __future__ import annotations

import shutil
import signal

import pytest

from kbroker.testing import Cluster
from tests.released import archives, share
from tests.released.commands import Commands
from tests.released.contents import LATEST, batches, offset_at
from tests.released.served import Served
from tests.released.wire import Wire, batch_of
from tests.released.written import IN_2020_MS, TOPIC, Writer
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

NAME = "14/malformed-batches/killed"
ROLLS = {"retention.ms": "-1", "segment.ms": "60000"}
TOPICS = {
    "jobs": {"retention.ms": "-1"},
    "tiered": ROLLS
    | {"remote.storage.enable": "true", "local.retention.bytes": "1", "file.delete.delay.ms": "0"},
    "keys": ROLLS | {"cleanup.policy": "compact", "min.compaction.lag.ms": str(2**62)},
}
GROUP_CONFIGS = {
    "share.auto.offset.reset": "earliest",
    "errors.deadletterqueue.topic.name": "dlq.jobs",
    "errors.deadletterqueue.copy.record.enable": "true",
}


def served(folder, **options):
    bucket = f"--set=kbroker.bucket.url={(folder / 'bucket').as_uri()}"
    few = "--set=offsets.topic.num.partitions=1"
    return Served(folder / "data", bucket, few, "--set=log.cleaner.backoff.ms=100", *share.FEW, **options)


def fetched(wire, topic):
    return list(batches(wire, (topic, 0), 0, offset_at(wire, (topic, 0), LATEST)[0]))


def readable(wire, topic):
    """Return each batch's offset and verified CRC, and the result of a search for its newest timestamp."""
    return [
        [each.base_offset, each.crc, offset_at(wire, (topic, 0), each.max_timestamp)[0]]
        for each in fetched(wire, topic)
    ]


def compacted(wire):
    """Let the cleaner rewrite the batches of `keys`, and return the number of records left in each."""
    Writer(wire).configure(TOPIC, "keys", {"min.compaction.lag.ms": "0"})
    return eventually(
        lambda: [each.records_count for each in fetched(wire, "keys")],
        such_that=lambda counts: counts[0] == 1,
    )


def dead_letters(broker, wire):
    """Reject all records of `jobs` in a share group, and return the values of their dead letters."""
    Writer(wire).create("dlq.jobs", 1, {"errors.deadletterqueue.group.enable": "true"})
    Writer(wire).configure(share.GROUP_RESOURCE, "workers", GROUP_CONFIGS)
    wire.ask(share.FIND_COORDINATOR, 2, key="workers")
    topic_id = share.join(wire, "a")
    last = share.fetch(wire, "a", topic_id)[-1][1]
    rejected = {"first_offset": 0, "last_offset": last, "acknowledge_types": [share.REJECT]}
    topics = [{"topic_id": topic_id, "partitions": [{"acknowledgement_batches": [rejected]}]}]
    wire.ask(share.ACKNOWLEDGE, 2, group_id="workers", member_id="a", share_session_epoch=1, topics=topics)
    return Commands(broker.address)(f"consume dlq.jobs -n {last + 1}").splitlines()


def uses_of(folder):
    """Return the results of everything that a single broker and the command line do with the stored batches."""
    [segment] = (folder / "data" / "jobs-0").glob("*.log")
    with served(folder) as broker, broker.wire() as wire:
        uses = {
            "jobs": readable(wire, "jobs"),
            "tiered": readable(wire, "tiered"),
            "consumed": Commands(broker.address)("consume jobs -e -f '%o=%s '", status=1),
            "compacted": compacted(wire),
            "dead letters": dead_letters(broker, wire),
        }
    Commands()(f"dump-log --verify {segment}")
    return uses


def test_a_recovered_broker_reads_searches_compacts_and_copies_the_batches(tmp_path):
    _, expected = archives.unpack(NAME, tmp_path)

    assert expected == uses_of(tmp_path)


def test_the_batches_are_restored_from_the_bucket(tmp_path):
    _, expected = archives.unpack(NAME, tmp_path)

    with (
        Served(tmp_path / "new", "--restore", (tmp_path / "bucket").as_uri()) as broker,
        broker.wire() as wire,
    ):
        assert expected["jobs"] == readable(wire, "jobs")
        assert expected["tiered"] == readable(wire, "tiered")


def test_the_batches_are_mirrored_and_replicated(tmp_path):
    _, expected = archives.unpack(NAME, tmp_path)

    with served(tmp_path) as source, Cluster(2) as target:
        Commands(target.bootstrap_servers)(f"mirror copy --topic jobs --from {source.address}")
        former_follower = target[target.move_leader("jobs")]

        with Wire(former_follower.bootstrap_servers) as wire:
            assert expected["jobs"] == readable(wire, "jobs")


def malformed_batches():
    """Yield the name and the bytes of each kind of batch. Every second record has the same key."""
    # Only the writer of the archive may import kbroker's internals.
    from tests.support import odd_batches as odd

    kinds = [(name, framing, {}) for name, framing in odd.LENIENT_FRAMES.items()]
    kinds.append(("wrong offset delta", odd.UNUSUAL_FRAMES["two zstd frames"], {"offset": b"\2"}))
    kinds += [
        (name, (0, bytes), fields)
        for name, (fields, _) in odd.MALFORMED_RECORDS.items()
        if "timestamp" not in fields
    ]
    for index, (name, (codec, frame_of), fields) in enumerate(kinds):
        first = odd.raw_record(0, **{"key": odd.sized(b"%d" % index)} | fields)
        body = first + odd.raw_record(1, timestamp=b"\2")
        yield name, odd.sealed(frame_of(body), 2, codec, IN_2020_MS + 10 * index)


def write(folder):
    (folder / "bucket").mkdir()
    with served(folder, stopped_by=signal.SIGKILL) as broker, broker.wire() as wire:
        writer = Writer(wire)
        for topic, configs in TOPICS.items():
            writer.create(topic, 1, configs)
            for name, batch in malformed_batches():
                if topic != "keys" or not ("offset delta" in name or name == "key beyond the record"):
                    writer.produce(topic, 0, batch)
            writer.produce(topic, 0, batch_of((b"last", b"rolls", []), timestamp=IN_2020_MS + 3_600_000))
        Commands(broker.address)("backup now")
        eventually(lambda: len(list(folder.glob("data/tiered-0/*.log"))), equals=1)
    for reserve in folder.glob("data/*.reserve*"):  # random bytes, which are created again at startup
        reserve.unlink()
    for name in "data", "bucket":
        shutil.copytree(folder / name, folder / "copy" / name)
    return uses_of(folder / "copy")


if __name__ == "__main__":
    archives.keep_folder(archives.FOLDER / f"{NAME}.tar.xz", write, ["data", "bucket"])

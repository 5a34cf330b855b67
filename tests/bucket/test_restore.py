"""A single broker is restored from points that are written by hand."""

import re
import shutil

import pytest
from msgspec.structs import replace

from kbroker.bucket import layout
from kbroker.bucket.layout import PartitionEntry
from kbroker.bucket.restore import points, reads
from kbroker.bucket.store import BucketRefused
from kbroker.cluster import commands as c
from kbroker.cluster import features, restored_state
from kbroker.config import Settings
from kbroker.config.bucket_url import parse_bucket_url
from kbroker.errors import ErrorCode, KafkaError, StartError
from kbroker.node.restore.own_bucket import objection
from kbroker.protocol.markers import ABORT, COMMIT
from kbroker.storage.log import PartitionLog
from kbroker.testing import Broker
from tests.faults.clusters import contents
from tests.support import inside
from tests.support.memory_bucket import MemoryBucket
from tests.support.points import FIRST_MS, HandMade, batch_at, in_transaction, marker_at
from tests.support.states import TOPIC_ID
from tests.support.waiting import eventually


@pytest.fixture
def backup(tmp_path):
    return HandMade(tmp_path / "backup")


@pytest.fixture
def restored(backup, tmp_path):
    return lambda **options: Broker(
        data_dir=tmp_path / "data", **{"kbroker_restore_url": backup.url} | options
    )


def offsets(broker, partition=0, isolation="read_uncommitted"):
    """Return the offsets of the records, which must be those that their values name."""
    records = broker.records("t", partition, isolation=isolation)
    assert [each.offset for each in records] == [int(each.value) for each in records]
    return [each.offset for each in records]


def refusal(broker):
    with pytest.raises(StartError) as raised:
        broker.start()
    return str(raised.value)


@pytest.mark.parametrize("fsync", [False, True])
def test_each_log_has_its_start_its_gaps_and_its_end_also_after_a_crash(tmp_path, fsync):
    backup = HandMade(tmp_path / "backup", partitions=6)
    backup.point(
        backup.entry(batch_at(0, 2), batch_at(2, padding=300_000) + batch_at(3)),
        backup.entry(batch_at(100, 2), batch_at(102, 2) + batch_at(104, 3), partition=1, start=105),
        backup.entry(batch_at(7) + batch_at(20), partition=2, start=5, end=30),  # compacted
        backup.entry(partition=3, start=40, end=40, is_left_out=True),
        backup.entry(partition=4, start=0, end=9),  # compaction has left nothing
    )
    before = contents(backup.folder)

    with Broker(
        data_dir=tmp_path / "data", kbroker_restore_url=backup.url, kbroker_fsync_before_ack=fsync
    ) as broker:
        for partition, end in enumerate([4, 107, 30, 40, 9, 0]):
            broker.produce("t", str(end), partition=partition)
        expected = [[0, 1, 2, 3, 4], [105, 106, 107], [7, 20, 30], [40], [9], [0]]
        assert expected == [offsets(broker, each) for each in range(6)]
        broker.kill()
        broker.start()
        assert expected == [offsets(broker, each) for each in range(6)]

    assert before == contents(backup.folder)


def test_the_same_flag_at_a_later_start_needs_no_backup_any_more(backup, restored):
    backup.point(backup.entry(batch_at(0)))
    with restored(kbroker_restore_at="2030-01-01") as broker:
        broker.produce("t", "1")
    shutil.rmtree(backup.folder)

    for options in ({"kbroker_restore_at": "2030-01-01"}, {}, {"kbroker_restore_url": ""}):
        with restored(**options) as broker:
            assert [0, 1] == offsets(broker)
    for other in ({"kbroker_restore_at": "2029-01-01"}, {"kbroker_restore_url": f"{backup.url}2"}):
        assert (
            f"was created from restore point 1 of {backup.url}, taken at 2027-01-15T08:00:00.000Z"
            in refusal(restored(**other))
        )


def test_flags_that_stayed_set_restore_nothing_older_than_the_own_backup(backup, restored, tmp_path):
    backup.point(backup.entry(batch_at(0)))
    own = HandMade(tmp_path / "backup-2")
    own.point(own.entry(batch_at(0, 2)))

    said = refusal(restored(kbroker_bucket_url=own.url))
    shutil.rmtree(backup.folder)
    assert said == refusal(restored(kbroker_bucket_url=own.url))

    assert f"{own.url} has restore point 1 of 2027-01-15T08:00:00.000Z" in said
    source, following = re.search(r"--restore (\S+) --set kbroker.bucket.url=(\S+)", said).groups()
    with restored(kbroker_restore_url=source, kbroker_bucket_url=following) as broker:
        assert [0, 1] == offsets(broker)


def test_an_own_bucket_with_a_damaged_point_or_out_of_reach_lets_no_restore_begin(backup, restored, tmp_path):
    backup.point(backup.entry(batch_at(0)))
    own = HandMade(tmp_path / "own")
    own.bucket.put(layout.point_name(7), b"damaged")

    assert f"{own.url} has restore point 7, which" in refusal(restored(kbroker_bucket_url=own.url))
    unmounted = refusal(restored(kbroker_bucket_url=(tmp_path / "unmounted/own").as_uri()))
    assert re.search("kbroker.bucket.url could not be checked for newer restore points: .*mount", unmounted)


def test_an_interrupted_restore_goes_on_whatever_the_own_bucket_holds(backup, restored, tmp_path):
    entry = backup.entry(batch_at(0))
    backup.point(entry)
    own, name = HandMade(tmp_path / "own"), entry.extents[0].name
    whole = backup.bucket.get(name)
    backup.bucket.delete([name])
    assert "is missing" in refusal(restored(kbroker_bucket_url=own.url))

    backup.bucket.put(name, whole)
    own.point()

    with restored(kbroker_bucket_url=own.url) as broker:
        assert [0] == offsets(broker)


@pytest.mark.parametrize(
    "own, source, following",
    [
        ("s3://backups/prod", "s3://backups/old", "s3://backups/002-prod"),
        ("s3://backups/9", "s3://backups/8", "s3://backups/002-9"),
        ("s3://backups/prod/009", "s3://backups/prod/001", "s3://backups/prod/010"),
        ("s3://backups/002-prod", "s3://backups/003-prod", "s3://backups/004-prod"),
        ("s3://backups/prod-eu/001", "s3://backups/prod", "s3://OTHER-BUCKET/PREFIX"),
        ("s3://backups/prod-2", "s3://backups/prod", "s3://backups/002-prod-2"),
        ("s3://backups-2", "s3://backups-1", "s3://OTHER-BUCKET/PREFIX"),
    ],
)
def test_the_proposed_prefix_lies_beside_both_backups(own, source, following):
    bucket = MemoryBucket(own, {layout.point_name(1): b""})

    said = objection(bucket, own=parse_bucket_url(own), source=parse_bucket_url(source))

    assert f"--restore {own} --set kbroker.bucket.url={following} " in said


def test_a_used_directory_is_refused_and_keeps_its_records(backup, restored):
    backup.point(backup.entry(batch_at(0, 5)))
    with restored(kbroker_restore_url="") as broker:
        broker.produce("t", "0")

    assert "is already in use, and --restore does not replace existing data" in refusal(restored())

    with restored(kbroker_restore_url="") as broker:
        assert [0] == offsets(broker)


@pytest.mark.parametrize(
    "fault, words", [("missing", "is missing"), ("flipped", "checksum is wrong"), ("cut", "bytes were")]
)
def test_a_faulty_object_is_named_and_the_restore_goes_on_once_it_is_back(backup, restored, fault, words):
    entry = backup.entry(batch_at(10, 2), batch_at(12), batch_at(13), start=11)
    backup.point(entry)
    first, name = entry.extents[0].name, entry.extents[2].name
    whole = backup.bucket.get(name)
    if fault == "missing":
        backup.bucket.delete([name])
    else:
        backup.bucket.put(name, whole[:-1] + b"!" * (fault == "flipped"))

    assert re.search(rf"cannot be restored: .*{name}.*{words}", refusal(restored()))

    backup.bucket.put(name, whole)
    backup.bucket.delete([first])  # it is not read again
    backup.point(backup.entry(batch_at(0, 50)))  # nor is a newer point taken
    with restored(kbroker_restore_url="") as broker:
        assert [11, 12, 13] == offsets(broker)


def test_wrong_options_are_named_before_a_directory_is_made(backup, restored, tmp_path):
    assert "use gs://" in refusal(restored(kbroker_restore_url="gcs://backups"))
    assert "SECRET" not in refusal(restored(kbroker_restore_url="s3://id:SECRET@backups"))
    assert "'42' is not a valid time" in refusal(restored(kbroker_restore_at="42"))
    assert "Specify the backup with --restore" in refusal(
        restored(kbroker_restore_url="", kbroker_restore_at="1h")
    )
    assert "never writes to its source" in refusal(restored(kbroker_bucket_url=f"{backup.url}/new"))

    assert [] == list(tmp_path.iterdir())


def test_a_start_with_the_wrong_prefix_leaves_the_directory_fit_for_the_right_one(backup, restored):
    backup.point(backup.entry(batch_at(0)))

    assert "has no restore point" in refusal(restored(kbroker_restore_url=f"{backup.url}-typo"))

    with restored() as broker:
        assert [0] == offsets(broker)


def test_a_point_of_a_later_feature_level_is_refused(backup, restored):
    backup.scene.apply(c.UseLevel(features.LEVEL + 1))
    backup.point()

    assert "point 1 needs a newer version of kbroker" in refusal(restored())


def test_a_topic_name_that_leads_out_of_the_directory_is_refused(backup, restored, tmp_path):
    backup.scene.state.topics["t"].name = "../outside"
    backup.point(backup.entry(batch_at(0)))

    assert "was not written by kbroker (Topic name is invalid" in refusal(restored())
    assert ["backup", "data"] == sorted(each.name for each in tmp_path.iterdir())


def test_a_point_larger_than_the_disk_is_refused_before_it_is_read(backup, restored):
    extent = layout.Extent(layout.data_name(1, 1, "chunk"), 0, 1 << 60, 0, 0, 1, True)
    backup.point(PartitionEntry(TOPIC_ID, 0, end=1, extents=(extent,)))

    assert "Enlarge the volume" in refusal(restored())


def test_the_newest_whole_point_up_to_a_time_is_chosen():
    backup = HandMade(bucket=MemoryBucket())
    names = [backup.point(flaw=flaw) for flaw in ("", "", "broker 1 was away", "", "", "broker 2 was away")]
    backup.bucket.put("points/notes.txt", b"somebody else's")
    backup.flip(names[3], at=20)

    def chosen(minute, **options):
        at_ms = None if minute is None else FIRST_MS + round(60_000 * minute)
        summary, passed_over = points.choose(backup.bucket, at_ms, **options)
        return summary.number, len(passed_over)

    assert [(5, 1), (5, 0), (2, 2), (2, 0), (1, 0)] == [chosen(each) for each in (None, 4, 3.5, 1, 0.999)]
    assert (6, 0) == chosen(None, allow_partial=True)
    with pytest.raises(
        BucketRefused, match=r"no complete restore point from 2027-01-15T07:59:00.000Z or earlier"
    ):
        chosen(-1)
    backup.flip(names[4], at=20)
    with pytest.raises(
        BucketRefused,
        match=r"000005.point is damaged.*--at 2027-01-15T08:01:00.000Z or --allow-partial to use an earlier",
    ):
        chosen(None)


def test_a_partial_point_is_restored_only_on_request(backup, restored):
    backup.point(backup.entry(batch_at(0)), flaw="broker 1 was away")

    assert re.search("no complete restore point.*broker 1 was away.*--allow-partial", refusal(restored()))

    with restored(kbroker_restore_partial_enable=True) as broker:
        assert [0] == offsets(broker)


def test_a_pack_is_one_request_for_all_its_partitions_and_indexes_are_followed():
    backup = HandMade(bucket=MemoryBucket())
    index, data = layout.encode_index(
        layout.data_name(1, 0, "index"), tuple(backup.stored(batch_at(0), kind="chunk"))
    )
    backup.bucket.put(index.name, data)
    backup.number = 2
    older = backup.stored(batch_at(1), batch_at(0), batch_at(0))
    backup.number = 3
    newer = backup.stored(batch_at(2), batch_at(1), batch_at(1))
    entries = [
        PartitionEntry(TOPIC_ID, at, 0, 3, 0, (index,) * (at == 0), (older[at], newer[at])) for at in range(3)
    ]

    planned = reads.plan(backup.bucket, [(entries[0], 0), (entries[1], 0), (entries[2], 1)]).reads

    assert [[(0, 0)], [(0, 1), (1, 0)], [(0, 2), (1, 1), (2, 1)]] == [
        [(entry.partition, extent.base) for entry, extent in read.parts] for read in planned
    ]
    assert [batch_at(2), batch_at(1), batch_at(1)] == reads.fetch(backup.bucket, planned[2])


def named_losses(caplog):
    """Return the fields of the log lines that name what a restore lacks."""
    return [dict(re.findall(r"(\w+)=(\S+)", each)) for each in caplog.messages if "not restored" in each]


@pytest.mark.slow
def test_a_damaged_backup_is_refused_and_then_gives_all_that_it_has(tmp_path, caplog):
    backup = HandMade(tmp_path / "backup", partitions=5)
    three = [batch_at(10), batch_at(11, 2) + batch_at(13, 2) + batch_at(15), batch_at(16)]
    entries = [backup.entry(*three, partition=at, start=10) for at in range(5)]
    index, _ = layout.encode_index(layout.data_name(1, 0, "index"), entries[3].extents[:2])
    entries[3] = replace(entries[3], indexes=(index,), extents=entries[3].extents[2:])
    backup.point(*entries)
    backup.bucket.delete([entries[0].extents[1].name, entries[1].extents[0].name, entries[1].extents[2].name])
    backup.flip(entries[2].extents[1].name, at=len(batch_at(11, 2)) + 70)
    options = {"data_dir": tmp_path / "data", "kbroker_restore_url": backup.url}

    assert re.search(
        r"index is missing. It contained the offsets 10-15 of t-3.*--allow-partial",
        refusal(Broker(**options)),
    )

    with inside.Broker(kbroker_restore_partial_enable=True, **options) as broker:
        for partition in range(5):
            broker.produce("t", "17", partition=partition)
        expected = [
            [10, 16, 17],
            [11, 12, 13, 14, 15, 17],
            [10, 11, 12, 15, 16, 17],
            [16, 17],
            [*range(10, 18)],
        ]
        assert expected == [offsets(broker, each) for each in range(5)]
        broker.kill()
        broker.start()
        assert expected == [offsets(broker, each) for each in range(5)]
    assert [("t-0", "11-15"), ("t-1", "10-10"), ("t-1", "16-16"), ("t-2", "13-14"), ("t-3", "10-15")] == [
        (each["partition"], each["offsets"]) for each in named_losses(caplog)
    ]


def test_records_whose_abort_marker_is_lost_are_committed_by_no_later_marker(backup, tmp_path, caplog):
    before = in_transaction(0, 1) + marker_at(1, 1, COMMIT) + in_transaction(2, 1) + in_transaction(3, 2)
    after = in_transaction(6, 1) + marker_at(7, 1, COMMIT) + in_transaction(8, 1) + marker_at(9, 1, COMMIT)
    entry = backup.entry(before, marker_at(4, 1, ABORT) + marker_at(5, 2, ABORT), after)
    backup.point(entry)
    backup.bucket.delete([entry.extents[1].name])

    with inside.Broker(kbroker_restore_url=backup.url, kbroker_restore_partial_enable=True) as broker:
        assert [0, 8] == offsets(broker, isolation="read_committed")
        assert [0, 2, 3, 6, 8] == offsets(broker)

    assert [{"partition": "t-0", "offsets": "4-5", "transactions_aborted_in": "2-10"}] == named_losses(caplog)


def test_a_restore_names_its_losses_though_the_aborted_transactions_cannot_be_read(
    backup, monkeypatch, caplog
):
    entry = backup.entry(in_transaction(0, 1), marker_at(1, 1, ABORT), batch_at(2))
    backup.point(entry)
    backup.bucket.delete([entry.extents[1].name])

    def unreadable(*_, **__):
        raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "too many open files")

    monkeypatch.setattr(PartitionLog, "aborted_within", unreadable)
    with inside.Broker(kbroker_restore_url=backup.url, kbroker_restore_partial_enable=True) as broker:
        assert [0, 2] == offsets(broker)

    assert [{"partition": "t-0", "offsets": "1-1", "transactions_aborted_in": "unknown"}] == named_losses(
        caplog
    )


@pytest.mark.parametrize("at", [20, -1], ids=["summary", "entries"])
def test_a_damaged_point_is_passed_over_only_on_request(backup, restored, at):
    backup.point(backup.entry(batch_at(0)))
    backup.flip(backup.point(backup.entry(batch_at(0, 2))), at=at)

    assert re.search("02.point is damaged.*--allow-partial", refusal(restored()))

    with restored(kbroker_restore_partial_enable=True) as broker:
        assert [0] == offsets(broker)


def retain(node):
    for partition in node.partitions:
        partition.retain(FIRST_MS)


def test_a_topic_keeps_the_retention_that_it_had_from_its_brokers(tmp_path):
    backup = HandMade(tmp_path / "backup", configs={})
    backup.topic_defaults = restored_state.topic_defaults(Settings({"log.retention.ms": "-1"}))
    own = backup.create("own", 2, configs={"retention.ms": "5"})
    backup.point(backup.entry(batch_at(0)), backup.entry(batch_at(0), topic_id=own))

    with inside.Broker(kbroker_restore_url=backup.url, log_retention_hours=168) as broker:
        broker.call(retain)

        eventually(lambda: broker.records("own"), equals=[])
        assert [0] == offsets(broker)
        assert {"retention.ms": "-1"} == broker.call(lambda node: node.cluster.state.topic_config("t"))


def test_suspended_retention_deletes_nothing_until_a_start_without_it(tmp_path):
    backup = HandMade(tmp_path / "backup", configs={"retention.ms": "5", "retention.bytes": "0"})
    backup.point(backup.entry(batch_at(0)))

    for is_suspended, left in (True, [0]), (False, []):
        options = {"kbroker_restore_url": backup.url, "kbroker_retention_suspended": is_suspended}
        with inside.Broker(data_dir=tmp_path / "data", **options) as broker:
            broker.call(retain)
            assert left == offsets(broker)

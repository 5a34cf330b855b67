"""`kbroker topic size` and `kbroker topic delete-records`."""

import json

import pytest

FINAL = "warning: the deletion is final, because the broker config kbroker.trash.keep.ms is 0\n"


@pytest.fixture
def filled(cli, topic):
    """Partition 0 has five records, a second apart from 1970 on. Partition 1 has two."""
    places = [(0, second) for second in range(1, 6)] + [(1, 1), (1, 2)]
    lines = [json.dumps({"value": "x", "partition": index, "timestamp": 1000 * at}) for index, at in places]
    cli("topic", "alter", topic, "-c", "retention.ms=-1")
    cli("produce", topic, "--input", "json", stdin="\n".join(lines).encode())
    return topic


def starts(cli, topic):
    return [each["earliest"] for each in cli("topic", "describe", topic, "-o", "json").json["partitions"]]


@pytest.mark.parametrize(
    "words, expected",
    [
        (["--before", "3", "-p", "0"], [3, 0, 0]),
        (["--before", "@2500"], [2, 2, 0]),
        (["--before", "-1"], [4, 1, 0]),
        (["--before", "end"], [5, 2, 0]),
        (["--before", "end", "--dry-run"], [0, 0, 0]),
    ],
)
def test_records_are_deleted_before_an_offset_or_a_time(cli, filled, words, expected):
    cli("topic", "delete-records", filled, *words)

    assert expected == starts(cli, filled)


def test_a_deletion_prints_the_first_offset_before_and_after(cli, filled):
    assert [["0", "0", "3", "0"]] == cli("topic", "delete-records", filled, "--before", 3, "-p", 0).rows
    assert [["0", "3", "3", "0"]] == cli("topic", "delete-records", filled, "--before", 1, "-p", 0).rows


@pytest.mark.parametrize(
    "words, said",
    [
        (["--before", "3"], "-1 ends at offset 2, before 3"),
        (["--before", "1766069000"], "a time is written as @"),
        (["--before", "1", "-p", "3"], "has no partition 3"),
    ],
)
def test_an_offset_beyond_an_end_or_an_unknown_partition_deletes_nothing(cli, filled, words, said):
    assert said in cli("topic", "delete-records", filled, *words, code=1).err
    assert [0, 0, 0] == starts(cli, filled)


def test_a_compacted_topic_refuses_a_deletion_with_the_fix(cli, filled):
    cli("topic", "alter", filled, "-c", "cleanup.policy=compact")

    assert "does not include delete" in cli("topic", "delete-records", filled, "--before", "end", code=1).err


def test_the_size_of_a_topic_is_that_of_its_segments(cli, broker, filled):
    sizes = [
        sum(each.stat().st_size for each in broker.data_dir.glob(f"{filled}-{at}/*.log")) for at in range(3)
    ]

    assert [True, True, False] == [size > 0 for size in sizes]
    assert [[filled, "3", str(sum(sizes)), str(sum(sizes))]] == cli("topic", "size", filled).rows
    assert sizes == [
        each["size_bytes"] for each in cli("topic", "size", filled, "--by-partition", "-o", "json").json
    ]
    assert "there is no topic" in cli("topic", "size", "missing", code=1).err


def test_a_deletion_says_what_it_frees_or_which_deletion_would_free_space(cli, broker, topic):
    cli("topic", "alter", topic, "-c", f"segment.bytes={2 << 20}")
    for _ in range(5):
        broker.produce(topic, bytes(600_000), partition=0)
    first, last = (path.stat().st_size for path in sorted(broker.data_dir.glob(f"{topic}-0/*.log")))
    delete = "topic", "delete-records", topic, "-p", 0, "--before"

    assert (
        f"{FINAL}this would free no space. Only entire segments are removed. "
        "The smallest deletion that removes a segment is -p 0 --before 3, which frees 1.7 MiB "
        "and deletes about 1 more record\n"
    ) == cli(*delete, 2, "--dry-run").err
    assert [["0", "0", "3", str(first)]] == cli(*delete, 3).rows
    assert "-p 0 --before 5, which frees 1.1 MiB" in cli(*delete, 4).err
    assert [{"partition": 0, "from": 4, "to": 5, "freed_bytes": last, "frees_more_at": None}] == cli(
        *delete, "end", "-o", "json"
    ).json["partitions"]


def test_a_deletion_in_small_partitions_says_why_it_frees_nothing(cli, filled, on_cluster):
    said = cli("topic", "delete-records", filled, "--before", "end").err

    assert (
        f"{FINAL}this frees no space. Only entire segments are removed, and the last segment is kept if it is small\n"
        f"{on_cluster}" == said
    )

"""`kbroker group` and `consume --group`."""

from __future__ import annotations

import itertools
import re

import pytest

from kbroker.client.admin.position_text import AS_A_TIME
from kbroker.protocol.messages import streams_groups
from tests.cli.conftest import ending, on_terminal
from tests.support.peers import Endpoint
from tests.support.raw_consumers import RawConsumer, Scene
from tests.support.raw_share import Queue
from tests.support.raw_streams import RawStreamer, StreamsScene, settle, subtopology, word_count
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

_numbers = itertools.count(1)


@pytest.fixture
def group():
    return f"group-{next(_numbers)}"


@pytest.fixture
def filled(cli, topic):
    """Three records in each of three partitions."""
    for partition in range(3):
        cli("produce", topic, "-p", partition, stdin=b"".join(b"%d-%d\n" % (partition, n) for n in range(3)))
    return topic


def listed(cli, group):
    [row] = [each for each in cli("group", "list", "-o", "json").json if each["group"] == group]
    return row["type"], row["members"], row["lag"], row["unknown_partitions"]


def test_a_group_resumes_at_its_committed_offsets(cli, filled, group):
    first = cli("consume", filled, "-g", group, "-n", 4).out.split()
    second = cli("consume", filled, "-g", group, "-e").out.split()
    third = cli("consume", filled, "-g", group, "-e").out.split()

    assert (4, 5, []) == (len(first), len(second), third)
    assert {f"{partition}-{n}" for partition in range(3) for n in range(3)} == {*first, *second}


def test_the_from_option_applies_only_without_committed_offsets(cli, filled, group):
    assert [] == cli("consume", filled, "-g", group, "-e", "--from", "end").out.split()
    cli("produce", filled, "-p", 1, stdin=b"new\n")

    assert ["new"] == cli("consume", filled, "-g", group, "-e", "--from", "beginning").out.split()


def test_groups_are_listed_and_described_with_their_lag(cli, filled, group):
    cli("consume", filled, "-g", group, "-e")
    cli("produce", filled, "-p", 1, stdin=b"new\nnewer\n")

    assert [group, "Empty", "classic", "consumer", "0", "2", "0"] in cli("group", "list").rows
    assert group not in [row[0] for row in cli("group", "list", "--state", "stable").rows]
    lags = [
        (int(row[1]), int(row[2]), int(row[3]), int(row[4])) for row in cli("group", "describe", group).rows
    ]
    assert [(0, 3, 3, 0), (1, 3, 5, 2), (2, 3, 3, 0)] == lags
    told = cli("group", "describe", group, "-o", "json").json
    assert ("Empty", 2, []) == (told["state"], told["lag"], told["members"])


def test_a_lag_that_is_not_known_is_not_zero(cli, process, filled, group):
    cli("group", "reset-offsets", group, "--topic", f"{filled}:0", "--to", "1", "--execute")
    assert 2 == cli("group", "describe", group, "-o", "json").json["lag"]
    assert f"{group}  Empty, 0 members, lag 2".encode() in on_terminal(process, "group", "describe", group)

    member = process("consume", filled, "-g", group, "--from", "end")
    eventually(lambda: "Stable" in cli("group", "describe", group).out)

    told = cli("group", "describe", group, "-o", "json").json
    assert (None, [2, None, None]) == (told["lag"], [part["lag"] for part in told["partitions"]])
    shown = on_terminal(process, "group", "describe", group)
    assert f"{group}  Stable, 1 member, lag 2 + 2 partitions unknown".encode() in shown
    assert ("classic", 1, 2, 2) == listed(cli, group)
    assert re.search(rf"{group} .* 1 +>= 2\s", on_terminal(process, "group", "list").decode())
    ending(member)


def test_rows_carry_the_state_and_members_without_partitions(cli, process, topic, group):
    """Four members for three partitions: one has none."""
    cli("produce", topic, stdin=b"one\n")
    members = [process("consume", topic, "-g", group) for _ in range(4)]

    def rows():
        return cli("group", "describe", group).rows if group in cli("group", "list").out else []

    eventually(lambda: [row[8] for row in rows()] == ["Stable"] * 4)

    *reading, idle = rows()
    assert {11} == {len(row) for row in [*reading, idle]}
    assert ["-"] * 5 == idle[:5]
    assert 4 == len({row[5] for row in [*reading, idle]})
    for member in members:
        ending(member)


def test_a_group_of_which_there_is_only_a_state_has_a_row(cli, monkeypatch, broker, filled, group):
    cli("consume", filled, "-g", group, "-e")
    broker.delete_topic(filled)
    eventually(lambda: not [row for row in cli("group", "describe", group).rows if row[0] == filled])

    assert [["-"] * 8 + ["Empty", "-", "-"]] == cli("group", "describe", group).rows
    assert None is cli("group", "describe", group, "-o", "json").json["lag"]


def test_reset_offsets_changes_nothing_without_execute(cli, filled, group):
    cli("consume", filled, "-g", group, "-e")

    planned = cli("group", "reset-offsets", group, "--to", "beginning")
    assert [
        [filled, str(partition), "3", "0", "repeats offsets 0 to 2"] for partition in range(3)
    ] == planned.rows
    assert "nothing has been changed yet. Add --execute to apply the reset\n" == planned.err
    assert [] == cli("consume", filled, "-g", group, "-e").out.split()

    done = cli(
        "group",
        "reset-offsets",
        group,
        "--topic",
        f"{filled}:1",
        "--to",
        "beginning",
        "--execute",
        "-o",
        "json",
    )
    moved = {"from": 3, "to": 0, "effect": "repeats offsets 0 to 2", "asked": None}
    moved |= {"result": None, "detail": None}
    assert {"topic": filled, "partition": 1, **moved} == done.json["offsets"][0]
    assert ["1-0", "1-1", "1-2"] == cli("consume", filled, "-g", group, "-e").out.split()

    cli("group", "reset-offsets", group, "--by", "-1", "--execute")
    assert ["0-2", "1-2", "2-2"] == sorted(cli("consume", filled, "-g", group, "-e").out.split())


def test_a_preview_names_the_offsets_that_are_skipped_or_repeated(cli, filled, group):
    def effect(to, *more):
        return cli("group", "reset-offsets", group, "--topic", f"{filled}:0", "--to", to, *more).rows[0][4]

    assert "starts at offset 1" == effect(1, "--execute")
    expected = ["repeats offset 0", "resumes at offset 1", "skips offset 1", "skips offsets 1 to 2"]
    assert expected == [effect(to) for to in range(4)]


@pytest.mark.parametrize(
    ("move", "said", "asked"),
    [
        (["--to", "99999"], "{}-1: offset 99999 is after the available range, so 3 is used instead\n", 99999),
        (["--by", "-5"], "{}-1: offset -2 is before the available range, so 0 is used instead\n", -2),
    ],
)
def test_a_reset_to_an_offset_out_of_range_is_reported(cli, filled, group, move, said, asked):
    cli("consume", filled, "-g", group, "-e")

    planned = cli("group", "reset-offsets", group, "--topic", f"{filled}:1", *move)
    told = cli("group", "reset-offsets", group, "--topic", f"{filled}:1", *move, "-o", "json").json

    assert (
        said.format(filled) + "nothing has been changed yet. Add --execute to apply the reset\n"
        == planned.err
    )
    assert asked == told["offsets"][0]["asked"]


def test_a_time_in_seconds_moves_a_group_to_that_time(cli, filled, group):
    cli("consume", filled, "-g", group, "-e")

    def moved(to):
        planned = cli("group", "reset-offsets", group, "--topic", f"{filled}:1", "--to", to)
        return planned.rows[0][3], planned.err

    end, told = "3", "nothing has been changed yet. Add --execute to apply the reset\n"

    assert (end, told) == moved("@4102444800")
    assert (
        end,
        f"{filled}-1: offset 4102444800 is after the available range, so 3 is used instead\n{AS_A_TIME}\n{told}",
    ) == moved("4102444800")


def test_a_group_may_be_put_somewhere_before_it_exists(cli, filled, group):
    cli("group", "reset-offsets", group, "--topic", filled, "--to", "2", "--execute")

    assert ["0-2", "1-2", "2-2"] == sorted(cli("consume", filled, "-g", group, "-e").out.split())


def test_a_group_is_deleted_with_its_offsets(cli, filled, group):
    cli("consume", filled, "-g", group, "-e")

    done = cli("group", "delete", group, "never-was", code=1)

    assert f"deleted {group}\n" == done.out
    assert "never-was: there is no group 'never-was' (GROUP_ID_NOT_FOUND)" in done.err
    assert 9 == len(cli("consume", filled, "-g", group, "-e").out.split())


@pytest.mark.parametrize(
    ("args", "code", "said"),
    [
        (["describe", "never-was"], 1, "GROUP_ID_NOT_FOUND"),
        (
            ["reset-offsets", "never-was", "--to", "end"],
            1,
            "there is no group 'never-was'",
        ),
        (["reset-offsets", "g"], 2, "specify either --to WHERE or --by N"),
        (["reset-offsets", "g", "--to", "end", "--by", "1"], 2, "specify either --to WHERE or --by N"),
        (["reset-offsets", "g", "--topic", "never-was", "--to", "end"], 1, "there is no topic 'never-was'"),
    ],
)
def test_an_impossible_group_command_fails_with_its_reason(cli, args, code, said):
    assert said in cli("group", *args, code=code).err


@pytest.mark.parametrize("partition", ["3", "x", ""])
def test_a_reset_of_an_unknown_partition_is_refused(cli, topic, partition):
    done = cli("group", "reset-offsets", "g", "--topic", f"{topic}:{partition}", "--to", "end", code=2)

    assert f"topic {topic} has no partition {partition!r}. Its partition count is 3" in done.err


def test_an_empty_group_name_is_refused(cli, topic):
    assert "--group is empty" in cli("consume", topic, "-g", "", code=2).err


def test_a_group_cannot_be_given_partitions(cli, topic, group):
    assert "Remove --partition" in cli("consume", topic, "-g", group, "-p", 0, code=2).err


def test_a_member_is_seen_holds_the_group_and_leaves_it_by_ctrl_c(cli, broker, process, filled, group):
    member = process("consume", filled, "-g", group)
    read = [member.stdout.readline() for _ in range(9)]

    told = cli("group", "describe", group, "-o", "json").json
    assert ("Stable", "range", 1) == (told["state"], told["protocol"], len(told["members"]))
    assert {told["members"][0]["member"]} == {part["member"] for part in told["partitions"]}
    assert {"kbroker-cli"} == {part["client"] for part in told["partitions"]}
    refused = cli("group", "reset-offsets", group, "--topic", filled, "--to", "end", "--execute", code=1)
    why = f"group {group} has a member (Stable). Stop its consumers first"
    why += ", or add --running to reset it while they run"
    assert f"Error: {why}\n" == refused.err
    # Until the member's first commit, the preview also has a notice about the uncommitted partitions.
    eventually(lambda: 9 == sum(broker.committed_offsets(group).values()))
    planned = cli("group", "reset-offsets", group, "--topic", filled, "--to", "end")
    assert f"nothing has been changed, and the reset cannot be executed now: {why}\n" == planned.err
    assert "NON_EMPTY_GROUP" in cli("group", "delete", group, code=1).err

    assert (9, b"") == (len(set(read)), ending(member))
    told = cli("group", "describe", group, "-o", "json").json
    assert ("Empty", 0, [3, 3, 3]) == (
        told["state"],
        told["lag"],
        [part["committed"] for part in told["partitions"]],
    )


def test_a_group_of_the_consumer_protocol_is_described_with_its_members_and_has_configs(cli, broker, group):
    """A tool that asks only DescribeGroups shows it as Dead."""
    cli("config", "set", "group", group, "consumer.heartbeat.interval.ms=6000")
    with Scene(Endpoint(broker.bootstrap_servers), group) as scene:
        member = RawConsumer(scene, "a").join()
        scene.commit("a", member.epoch, [0])
        assert 6000 == member.beat().heartbeat_interval_ms

    described = cli("group", "describe", group, "-o", "json").json

    assert ("consumer", "Stable", "uniform", 2) == tuple(
        described[key] for key in ("type", "state", "protocol", "epoch")
    )
    assert [("a", "consumer", 2)] == [
        (each["member"], each["protocol"], each["epoch"]) for each in described["members"]
    ]
    assert [("a", 7), *[("a", None)] * 5] == [
        (each["member"], each["committed"]) for each in described["partitions"]
    ]
    assert "6000\n" == cli("config", "get", "group", group, "consumer.heartbeat.interval.ms").out


def test_a_streams_group_is_described_with_its_tasks_and_their_partitions(cli, broker, group):
    cli("config", "set", "group", group, "streams.num.standby.replicas=1")
    with StreamsScene(Endpoint(broker.bootstrap_servers), group) as scene:
        endpoint = streams_groups.Endpoint(host="a.example", port=80)
        a = RawStreamer(scene, "a", word_count(group), user_endpoint=endpoint).join()
        settle(a, RawStreamer(scene, "b", word_count(group)).join())

    described = cli("group", "describe", group, "-o", "json").json

    active, standby = ([f"{id}_{at}" for id, at in tasks] for tasks in (a.active, a.standby))
    assert ("streams", "Stable", "sticky", []) == tuple(
        described[key] for key in ("type", "state", "protocol", "missing_topics")
    )
    assert {
        "active": active,
        "standby": standby,
        "process": "process of a",
        "endpoint": "a.example:80",
    } == described["members"][0]["tasks"]
    assert [({"0": group, "1": f"{group}-repartition"}[id], at) for id, at in a.active] == [
        (each["topic"], each["partition"]) for each in described["partitions"] if each["member"] == "a"
    ]


def test_a_streams_group_that_is_not_ready_is_described_with_its_missing_topics(cli, broker, group):
    with StreamsScene(Endpoint(broker.bootstrap_servers), group) as scene:
        RawStreamer(scene, "a", [subtopology("0", [group, "not-yet"])]).join()

    described = cli("group", "describe", group)

    assert ("NotReady" in described.out, "missing topics: not-yet" in described.err) == (True, True)


def test_a_streams_group_whose_source_has_grown_is_described_with_the_cause(cli, broker, group):
    with StreamsScene(Endpoint(broker.bootstrap_servers), group) as scene:
        member = RawStreamer(scene, "a", word_count(group)).join()
        settle(member)
        cli("topic", "alter", group, "--partitions", 7)
        member.beat()

    described = cli("group", "describe", group)

    assert ("NotReady" in described.out, "may not match the topology" in described.err) == (True, True)


def test_a_reset_of_a_streams_group_moves_a_repartition_topic_only_if_it_is_named(
    cli, broker, group, on_cluster
):
    repartition = f"{group}-repartition"
    with StreamsScene(Endpoint(broker.bootstrap_servers), group) as scene:
        member = RawStreamer(scene, "a", word_count(group)).join()
        settle(member)
        member.beat(member_epoch=-1)
    for topic in (group, repartition):
        cli("produce", topic, "-p", 0, stdin=b"x\n")
        cli("group", "reset-offsets", group, "--to", "end", "--topic", f"{topic}:0", "--execute")

    done = cli("group", "reset-offsets", group, "--to", "beginning", "--execute")

    assert (
        f"the repartition topic {repartition} keeps its offsets unless you specify it explicitly\n{on_cluster}"
        == done.err
    )
    assert [(group, 0), (repartition, 1)] == [
        (each["topic"], each["committed"])
        for each in cli("group", "describe", group, "-o", "json").json["partitions"]
    ]


def test_consume_joins_a_group_of_the_consumer_protocol_as_a_classic_member(cli, broker, filled, group):
    with Scene(Endpoint(broker.bootstrap_servers), group) as scene:
        RawConsumer(scene, "a").join()

        assert 9 == len(cli("consume", filled, "-g", group, "-e").out.split())
        assert ["a"] == [each.member_id for each in scene.describe().members]


def test_the_list_has_members_and_lag_of_consumer_share_and_streams_groups(cli, broker, group):
    at = Endpoint(broker.bootstrap_servers)
    with (
        Scene(at, f"{group}-c") as scene,
        Queue(at, f"{group}-q") as queue,
        StreamsScene(at, group) as streams,
    ):
        scene.commit("a", RawConsumer(scene, "a").join().epoch, [0])
        cli("produce", f"{group}-c", "-p", 0, stdin=b"x\n" * 100)
        queue.produce(5)
        worker = queue.worker()
        worker.take()
        queue.worker()
        cli("produce", group, "-p", 0, stdin=b"x\n" * 4)
        cli("group", "reset-offsets", group, "--topic", f"{group}:0", "--to", 1, "--execute")
        RawStreamer(streams, "a", [subtopology("0", [group, "not-yet"])]).join()

        [first, *others] = cli("group", "describe", f"{group}-c", "-o", "json").json["partitions"]
        assert ("consumer", 1, 100 - first["committed"], len(others)) == listed(cli, f"{group}-c")
        assert ("share", 2, 5, 0) == listed(cli, f"{group}-q")
        assert ("streams", 1, 3, 5) == listed(cli, group)


def test_a_reset_warns_before_it_creates_a_mistyped_group(cli, filled):
    cli("consume", filled, "-g", "invoicing", "-e")
    reset = ("--topic", filled, "--to", "beginning")
    warning = "warning: there is no group 'invoicng', so the reset creates it: did you mean invoicing?\n"

    assert "warning" not in cli("group", "reset-offsets", "invoicing", *reset).err
    assert cli("group", "reset-offsets", "invoicng", *reset).err.startswith(warning)
    for incomplete in (("--to", "end"), ("--topic", filled, "--by", 1)):
        refused = cli("group", "reset-offsets", "invoicng", *incomplete, code=1)
        assert "Error: there is no group 'invoicng': did you mean invoicing?\n" == refused.err

    done = cli("group", "reset-offsets", "invoicng", *reset, "--execute", "-o", "json")

    assert (True, True) == (done.json["creates_group"], done.err.startswith(warning))

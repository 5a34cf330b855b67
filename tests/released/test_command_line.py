"""The first promise, for scripts: verbs, options, columns, JSON fields and exit statuses stay (docs/cli.md of 12eea7e).

A later version may print more: further fields, and further columns at the end.
"""

from __future__ import annotations

import pytest

from tests.released import tables
from tests.released.commands import Commands, has

pytestmark = pytest.mark.slow

OPTIONS = tables.read("options")


@pytest.mark.parametrize("verb", dict.fromkeys(row[0] for row in OPTIONS))
def test_a_verb_takes_each_option_by_each_of_its_names(verb):
    given = [
        f"{name} {value}"
        for of, option, short, value in OPTIONS
        for name in (option, short)
        if of == verb and name and option not in ("--help", "--version")
    ]
    # --help comes before any work, and after every name was looked up. It must precede --json-schema.
    assert "Usage: " in Commands()(f"{verb} --help {' '.join(given)}")


def test_the_version_is_printed():
    assert Commands()("--version").startswith("kbroker ")


# -- topics


def test_topic_create(run):
    run(
        "topic create made --partitions 3 --replication-factor 1 --config retention.ms=1000000 -c segment.bytes=2000000"
    )
    run("topic create made", status=1)
    found = run.json("topic create made --if-not-exists -o json")
    assert has({"topic": "made", "created": False, "partitions": 3}, found)
    assert isinstance(found["id"], str)

    assert "segment.bytes=2000000 retention.ms=1000000" == run.rows("topic describe made", 7)[0][6]


def test_topic_list_has_name_partitions_and_replication_factor(run):
    run("topic create listed -p 2 -r 1")

    assert ["listed", "2", "1"] in run.rows("topic list", 3)
    assert ["listed", "2", "1"] in run.rows("topic list --all", 3)
    listed = {"topic": "listed", "partitions": 2, "replication_factor": 1}
    assert any(has(listed, topic) for topic in run.json("topic list -o json"))


def test_topic_describe_has_partition_leader_replicas_in_sync_offsets_and_configs(run):
    run("topic create described -p 2 -c retention.ms=1000000")
    run("produce described -p 1", "one\ntwo\n")

    rows = run.rows("topic describe described", 7)
    assert [["0", "0", "0", "0", "0", "0"], ["1", "0", "0", "0", "0", "2"]] == [row[:6] for row in rows]
    assert ["retention.ms=1000000"] * 2 == [row[6] for row in rows]
    partition = {"partition": 1, "leader": 0, "replicas": [0], "in_sync": [0], "earliest": 0, "latest": 2}
    found = run.json("topic describe described --all-configs -o json")
    assert has({"topic": "described", "internal": False}, found)
    assert has(partition, found["partitions"][1])
    assert "1000000" == found["configs"]["retention.ms"]
    assert "cleanup.policy" in found["configs"]


def test_topic_alter(run):
    run("topic create altered -c retention.ms=1000000 -c segment.ms=1000000")

    found = run.json(
        "topic alter altered --partitions 3 --config segment.bytes=2000000 --unset retention.ms -u segment.ms -o json"
    )

    expected = {"topic": "altered", "partitions": 3, "set": {"segment.bytes": "2000000"}}
    assert has(expected | {"unset": ["retention.ms", "segment.ms"]}, found)
    assert [["0", "segment.bytes=2000000"]] * 3 == [
        [row[1], row[6]] for row in run.rows("topic describe altered", 7)
    ]


def test_topic_delete(run):
    run("topic create gone")
    run("topic create gone-too")

    assert {"deleted": ["gone", "gone-too"]} == run.json("topic delete gone gone-too --yes -o json")
    run("topic delete gone", status=1)
    run("topic delete gone --if-exists")


# -- configs


def test_config_get_has_name_value_source_and_meaning(run):
    run("topic create configured -c segment.bytes=2000000")

    assert "604800000\n" == run("config get topic configured retention.ms")
    assert [["segment.bytes", "2000000", "topic"]] == run.rows("config get topic configured", 3)
    rows = run.rows("config get topic configured retention.ms segment.bytes --docs", 4)
    assert [["retention.ms", "604800000", "default"], ["segment.bytes", "2000000", "topic"]] == [
        row[:3] for row in rows
    ]
    assert all(row[3] for row in rows)
    found = run.json("config get topic configured --all -o json")
    expected = {"value": "2000000", "source": "topic", "type": "int", "read_only": False, "sensitive": False}
    synonyms = [
        {"name": "segment.bytes", "value": "2000000", "source": "topic"},
        {"name": "log.segment.bytes", "value": "1073741824", "source": "default"},
    ]
    assert has(expected | {"synonyms": synonyms}, found["segment.bytes"])
    assert isinstance(found["segment.bytes"]["documentation"], str)


def test_config_set_changes_topics_brokers_and_all_brokers(run):
    run("topic create set")

    found = run.json("config set topic set segment.bytes=2000000 retention.ms=1000000 -o json")
    assert has({"kind": "topic", "name": "set", "set": ["segment.bytes", "retention.ms"], "unset": []}, found)
    run("config set topic set --unset segment.bytes -u retention.ms")
    assert "" == run("config get topic set")

    run("config set broker 0 log.cleaner.backoff.ms=14000")
    run("config set broker '' log.cleaner.backoff.ms=13000")
    assert ["log.cleaner.backoff.ms", "14000", "broker"] in run.rows("config get broker 0", 3)
    assert [["log.cleaner.backoff.ms", "13000", "all brokers"]] == run.rows("config get broker ''", 3)
    run("config set broker 0 --unset log.cleaner.backoff.ms")
    assert ["log.cleaner.backoff.ms", "13000", "all brokers"] in run.rows("config get broker 0", 3)
    run("config set broker '' --unset log.cleaner.backoff.ms")


# -- groups


@pytest.fixture
def group(run, request):
    """A group that has committed 3 of the 5 records in the only partition of a topic of the same name."""
    name = request.node.name.replace("_", "-")
    run(f"topic create {name}")
    run(f"produce {name}", "1\n2\n3\n4\n5\n")
    run(f"consume {name} --group {name} -n 3")
    return name


def test_group_list_has_name_state_type_and_protocol_type(run, group):
    assert [group, "Empty", "classic", "consumer"] in run.rows("group list", 4)
    assert [] == run.json("group list --state Dead -o json")
    listed = {"group": group, "state": "Empty", "type": "classic", "protocol_type": "consumer"}
    assert any(has(listed, each) for each in run.json("group list --state Empty -o json"))


def test_group_describe_has_offsets_lag_member_client_host_and_state(run, group):
    assert [[group, "0", "3", "5", "2", "-", "-", "-", "Empty"]] == run.rows(f"group describe {group}", 9)
    partition = {"topic": group, "partition": 0, "committed": 3, "end": 5, "lag": 2}
    partition |= {"member": None, "client": None, "host": None}
    expected = {"group": group, "state": "Empty", "lag": 2, "members": [], "partitions": [partition]}
    assert has(expected, run.json(f"group describe {group} -o json"))


def test_group_reset_offsets_has_topic_partition_from_and_to(run, group):
    assert [[group, "0", "3", "0"]] == run.rows(
        f"group reset-offsets {group} --to beginning --topic {group}:0", 4
    )
    moved = {"topic": group, "partition": 0, "from": 3, "to": 1}
    planned = run.json(f"group reset-offsets {group} --by -2 -t {group} -o json")
    assert has({"group": group, "executed": False, "offsets": [moved]}, planned)
    done = run.json(f"group reset-offsets {group} --to 1 --execute -o json")
    assert has({"group": group, "executed": True, "offsets": [moved]}, done)
    assert [[group, "0", "1"]] == run.rows(f"group describe {group}", 3)


def test_group_delete(run, group):
    assert {"deleted": [group]} == run.json(f"group delete {group} --yes -o json")
    run(f"group delete {group} -y", status=1)


# -- doctor and completion


def test_doctor_has_status_check_and_detail(run):
    run("topic create examined")

    rows = run.rows("doctor --topic examined", 3)
    assert {"ok"} == {row[0] for row in rows}
    assert ["ok", "metadata"] in [row[:2] for row in rows]
    found = run.json("doctor -t examined -o json")
    assert found["ok"] is True
    assert {"check", "status", "detail", "cure"} <= set(found["checks"][0])


def test_doctor_ends_with_1_when_something_fails(unused_address):
    assert Commands(unused_address).json("doctor -o json", status=1)["ok"] is False


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_is_printed_for(shell):
    assert "kbroker" in Commands()(f"completion {shell}")


# -- which cluster


def test_the_option_overrides_the_variable_and_the_file_which_must_agree(broker, unused_address, tmp_path):
    file = tmp_path / "client.properties"
    file.write_text(f"bootstrap.servers={broker.address}\n")
    Commands()(f"topic list --command-config {file}")

    file.write_text(f"bootstrap.servers={unused_address}\n")
    Commands(broker.address)(f"topic list --command-config {file}", status=1)
    Commands(broker.address)(f"topic list --command-config {file} -b {broker.address}")
    Commands(unused_address)(f"topic list -b {broker.address}")
    Commands(unused_address)(f"topic list --bootstrap-server {broker.address},{unused_address}")


# -- exit statuses


def test_a_failure_exits_with_status_1_and_a_sentence_on_stderr(run, unused_address):
    for line in ("topic describe nowhere", "group describe nowhere", f"topic list -b {unused_address}"):
        assert "" == run(line, status=1)


def test_a_usage_error_exits_with_status_2(run):
    for line in ("nonsense", "topic list --nonsense", "topic create", "topic create p -p many"):
        run(line, status=2)

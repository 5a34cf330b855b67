"""Kafka's tools by their own names: waiting, refusals, older flags. tests/compat compares their output with Kafka's."""

from __future__ import annotations

import io
import shlex
import signal
import subprocess
import sys
import threading
from contextlib import contextmanager

import pytest
import trustme

from kbroker.children.ports import reserve_port
from kbroker.cli import produce
from kbroker.cli.kafka_tools import REPLACEMENTS, TOOLS, main
from kbroker.cli.kafka_tools.formatter import Formatter
from kbroker.model import uuid_of
from kbroker.protocol.records import RecordBatch, build_batch, record
from kbroker.testing import Broker
from tests.cli.conftest import LIMIT_S
from tests.support.broker_certificates import identity_of, tls_broker

pytestmark = pytest.mark.slow


@pytest.fixture
def tool(broker, capsys, monkeypatch, tmp_path):
    """Run a command line, in which @ stands for the flag with the broker's address. Returns its `out` and `err`."""

    def run(line, *, code=0, stdin=b""):
        (tmp_path / "stdin").write_bytes(stdin)
        with (tmp_path / "stdin").open("rb") as file:
            monkeypatch.setattr(produce, "stdin_fd", file.fileno)
            ended = main(shlex.split(line.replace(" @", f" --bootstrap-server {broker.bootstrap_servers}")))
        printed = capsys.readouterr()
        assert code == ended, printed
        return printed

    return run


@contextmanager
def started(line, *python_flags):
    command = [sys.executable, *python_flags, "-m", "kbroker.cli.kafka_tools", *line.split()]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        limit = threading.Timer(LIMIT_S, process.kill)
        limit.start()
        try:
            yield process
        finally:
            limit.cancel()
            process.kill()


@pytest.mark.parametrize("name", TOOLS)
def test_every_tool_prints_its_help(name, capsys):
    with pytest.raises(SystemExit, match="0"):
        main([f"{name}.sh", "--help"])

    assert name in capsys.readouterr().out


def test_every_other_tool_names_its_replacement(tool):
    for name, cure in REPLACEMENTS.items():
        assert f"{name}: not part of kbroker. Instead, {cure}\n" == tool(f"{name}.sh --list", code=1).err


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("", "the first argument must be a tool name"),
        ("kafka-topic", "did you mean kafka-topics?"),
        ("kafka-topics @ --lst", "--lst is not a recognized option: did you mean --list?"),
        ("kafka-topics @ \u2013list", "did you mean --list?"),
        ("kafka-topics @ --list --zookeeper=localhost:2181", "--bootstrap-server HOST:PORT"),
        ("kafka-topics @ --delete", "Specify --topic"),
        ("kafka-topics @ --delete --topic ''", "does not exist"),
        ("kafka-topics @ --delete --topic t --topic-id x", "requires --describe"),
        ("kafka-topics @ --create --topic a --topic b", "specified twice"),
        ("kafka-topics @ --list --topic *", "not a valid regular expression"),
        ("kafka-topics @ --create --topic t --partitions 9999999999", "not a number from 1 to 2147483647"),
        ("kafka-topics @ --create --topic t --config retention.ms=1d", "write 1d as 86400000"),
        ("kafka-topics @ --create --topic t --replica-assignment a", "not a list of broker ids"),
        ("kafka-topics @ --list --command-config missing.properties", "cannot be read"),
        ("kafka-cluster unregister @", "cluster-id"),
        ("kafka-configs @ --alter --broker '' --add-config a=b", "the name is empty"),
        ("kafka-configs @ --alter --entity-type brokers --add-config a=b", "--entity-default"),
        ("kafka-configs @ --alter --topic t --add-config cleanup.policy=compact,delete", "[compact,delete]"),
        ("kafka-configs @ --alter --user u --add-config SCRAM-SHA-256=[secret=x]", "password=SECRET"),
        ("kafka-configs @ --alter --user u --add-config producer_byte_rate=1MB", "not a number"),
        ("kafka-configs @ --describe --broker one", "Specify a number"),
        ("kafka-console-producer @ --topic t --property key.separator=", "is empty"),
        ("kafka-console-producer @ --topic t --producer-property acks=2", "Supported values: 0, 1, all"),
        ("kafka-console-consumer @ --topic t --value-deserializer Avro", "StringDeserializer"),
        ("kafka-console-consumer @ --topic t --group g --partition 0", "cannot be used together"),
        (
            "kafka-console-consumer @ --topic t --group g --consumer-property enable.auto.commit=false",
            "without a group",
        ),
        ("kafka-consumer-groups @ --delete --group g --dry-run", "requires --reset-offsets"),
        ("kafka-consumer-groups @ --delete --all-groups --state Dead", "--state cannot select groups"),
        (
            "kafka-consumer-groups @ --delete-offsets --all-groups --topic t --type consumer",
            "--type cannot select",
        ),
        ("kafka-topics @ --list --topic a{99999999999}", "not a valid regular expression"),
        ("kafka-consumer-groups @ --delete --group g --topic t", "--delete-offsets"),
        ("kafka-consumer-groups @ --reset-offsets --group g --all-topics --by-duration 5", "PT1H30M"),
        ("kafka-console-consumer @ --topic t --group ''", "name is empty"),
        ("kafka-storage format --add-scram x", "kbroker.sasl.users"),
        ("cub zk-ready localhost:2181 5", "cub kafka-ready"),
        ("cub kafka-ready @ 2 0", "expected 2 brokers but found only 1"),
    ],
)
def test_a_refusal_is_one_line_with_the_cause_or_the_cure(tool, line, words):
    [message] = tool(line, code=1).err.splitlines()

    assert words in message


@pytest.mark.parametrize("line", ["kafka-topics --create --topic b", "cub kafka-ready 1 60"])
def test_a_tool_waits_for_a_broker_that_starts_later(line):
    with reserve_port() as reserved:
        port = reserved.getsockname()[1]
        with started(f"{line} -b 127.0.0.1:{port}") as process:
            assert process.stderr.readline().startswith("Waiting up to 60 s: nothing is listening")
            reserved.close()
            with Broker(port=port):
                assert 0 == process.wait(LIMIT_S)


def test_health_checks_fail_without_a_broker(tool, nobody, tmp_path):
    config = tmp_path / "client.properties"
    config.write_text("default.api.timeout.ms=200\n")

    assert tool(f"kafka-broker-api-versions -b {nobody}", code=1).err.startswith(
        "kafka-broker-api-versions: nothing is listening"
    )
    assert (
        "kafka-topics: nothing is listening"
        in tool(f"kafka-topics --list -b {nobody} --command-config {config}", code=1).err
    )


def test_kafka_cluster_prints_the_versions_of_apis_as_the_older_tool_does(tool):
    printed = tool("kafka-cluster api-versions @").out

    assert "Produce(0): 0 to 13" in printed
    assert tool("kafka-broker-api-versions @").out == printed


def test_tls_options_come_from_the_command_config_and_an_untrusted_certificate_is_not_waited_for(
    tool, tmp_path
):
    authority, config = trustme.CA(), tmp_path / "client.properties"
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    config.write_text(
        f"security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location={tmp_path}/ca.pem\n"
    )
    with tls_broker(identity_of(authority, tmp_path, "127.0.0.1")) as broker:
        line = f"kafka-cluster cluster-id -b {broker.bootstrap_servers}"

        assert tool(f"{line} --config {config}").out.startswith("Cluster ID: ")
        assert tool(f"{line} --tls", code=1).err.startswith("kafka-cluster: ")


@pytest.mark.parametrize(
    "line", ["kafka-topics --list", "kafka-broker-api-versions", "kafka-cluster cluster-id"]
)
def test_a_health_check_imports_neither_the_broker_nor_heavy_packages(broker, line):
    with started(f"{line} -b {broker.bootstrap_servers}", "-X", "importtime") as process:
        imported = {row.split("|")[-1].strip() for row in process.communicate()[1].splitlines()}

    assert 0 == process.returncode
    assert {"asyncio"} == imported & {
        "asyncio",
        "rich",
        "msgspec",
        "cramjam",
        "kbroker.server",
        "kbroker.storage",
    }


def test_a_start_script_formats_with_a_new_cluster_id(tool):
    first, second = (tool("kafka-storage random-uuid").out.strip() for _ in range(2))

    assert uuid_of(first) != uuid_of(second)
    assert "" == tool(f"kafka-storage format --ignore-formatted -t {first} -c missing --standalone").err


def test_a_topic_is_created_from_an_assignment_and_described_by_its_id(tool):
    tool("kafka-topics @ --create --topic assigned --replica-assignment 0,0")
    described = tool("kafka-topics @ --describe --topic assigned").out

    assert "PartitionCount: 2" in described
    assert described == tool(f"kafka-topics @ --describe --topic-id {described.split()[3]}").out


def test_the_flags_of_older_kafka_versions_are_accepted(tool, broker, topic):
    keys = "--property parse.key=true --property key.separator=:"
    tool(
        f"kafka-console-producer --broker-list {broker.bootstrap_servers} --topic {topic} --sync {keys}",
        stdin=b"k:v\n",
    )

    printed = tool(
        f"kafka-console-consumer @ --new-consumer --whitelist {topic} --from-beginning "
        "--max-messages 1 --property print.key=true"
    )

    assert ("k\tv\n", "Processed a total of 1 messages\n") == tuple(printed)


def test_the_consumer_waits_for_its_topic_and_commits_when_it_is_stopped(tool, broker):
    line = f"kafka-console-consumer -b {broker.bootstrap_servers} --include awaited --group stopped --from-beginning"
    with started(line) as process:
        assert "Waiting for topic awaited\n" == process.stderr.readline()
        tool("kafka-console-producer @ --topic awaited --compression-codec", stdin=b"one\n")
        assert "one\n" == process.stdout.readline()
        process.send_signal(signal.SIGTERM)

        assert ("Processed a total of 1 messages\n", 143) == (process.stderr.read(), process.wait(LIMIT_S))
    row = tool("kafka-consumer-groups @ --describe --group stopped").out.splitlines()[-1]
    assert ["stopped", "awaited", "0", "1", "1", "0", "-", "-", "-"] == row.split()


def test_the_formatter_escapes_control_characters_for_a_terminal():
    out, batch = io.BytesIO(), RecordBatch(memoryview(build_batch([record(value=b"\x1b[2J")])))

    Formatter(out, {}, safe=True).batch(("t", 0), batch, bytes(batch.records))

    assert b"\\x1b[2J\n" == out.getvalue()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_exported_offsets_are_read_back_from_a_file_saved_on_windows(tool, topic, tmp_path, encoding):
    tool(f"kafka-console-producer @ --topic {topic}", stdin=b"a\nb\n")
    reset, plan = f"kafka-consumer-groups @ --reset-offsets --group {topic}", tmp_path / "plan.csv"
    exported = tool(f"{reset} --topic {topic} --to-offset 1 --export").out
    plan.write_text(exported, encoding, newline="\r\n")

    tool(f"{reset} --from-file {plan} --execute")

    assert ",1\n" in exported
    assert exported == tool(f"{reset} --all-topics --to-current --export").out


def test_a_file_without_groups_resets_only_a_single_selected_group(tool, broker, topic, tmp_path):
    def offsets():
        return [broker.committed_offsets(group)[topic, 0] for group in (first, second)]

    first, second, plan = f"{topic}-a", f"{topic}-b", tmp_path / "plan.csv"
    reset = f"kafka-consumer-groups @ --reset-offsets --from-file {plan} --execute"
    broker.produce(topic, "a", "b", "c", partition=0)
    for group in first, second:
        broker.commit_offsets(group, topic)

    for lines in f"{topic},0,1\n", f"{first},{topic},0,2\n{topic},0,1\n":
        plan.write_text(lines)
        for groups in "--all-groups", f"--group {first} --group {second}":
            assert "Pass exactly one --group" in tool(f"{reset} {groups}", code=1).err
    assert [3, 3] == offsets()

    plan.write_text(f"{topic},0,1\n")
    tool(f"{reset} --group {first} --group {first}")
    assert [1, 3] == offsets()
    plan.write_text(f"{second},{topic},0,2\n")
    tool(f"{reset} --group {first} --group {second}")
    assert [1, 2] == offsets()
    assert f"unselected group {second}, which are ignored" in tool(f"{reset} --group {first}").err


def test_a_bad_line_in_a_file_of_offsets_is_named(tool, tmp_path):
    (tmp_path / "plan.csv").write_text("t,0,1\nt;1;1\n")

    assert (
        "line 2 of"
        in tool(
            f"kafka-consumer-groups @ --reset-offsets --group g --from-file {tmp_path}/plan.csv", code=1
        ).err
    )


def test_configs_are_added_from_a_file(tool, topic, tmp_path):
    (tmp_path / "configs").write_text("cleanup.policy=compact,delete\n")

    tool(f"kafka-configs @ --alter --topic {topic} --add-config-file {tmp_path}/configs")

    assert "  cleanup.policy=compact,delete " in tool(f"kafka-configs @ --describe --topic {topic}").out


def test_a_skipped_property_is_named_without_its_value(tool, topic):
    printed = tool(
        f"kafka-console-producer @ --topic {topic} --producer-property acks=1 ssl.key.password=sesame"
    )

    assert (
        "kafka-console-producer: skipping 'ssl.key.password', which does not belong to any option\n"
        == printed.err
    )


def test_a_password_with_a_comma_is_refused_without_being_printed(tool):
    printed = tool("kafka-configs @ --alter --broker 0 --add-config ssl.key.password=open,sesame", code=1)

    assert "item 2 is not NAME=VALUE" in printed.err
    assert "sesame" not in printed.err


def test_a_throttle_rate_is_described_only_while_it_is_set_as_by_kafkas_tool(tool):
    rate, configs = "follower.replication.throttled.rate", "kafka-configs @ --broker 0"

    tool(f"{configs} --alter --add-config {rate}=1000")
    assert f"  {rate}=1000 " in tool(f"{configs} --describe").out
    tool(f"{configs} --alter --delete-config {rate}")
    assert rate not in tool(f"{configs} --describe --all").out

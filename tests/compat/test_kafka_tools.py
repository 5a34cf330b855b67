"""kbroker's versions of Kafka's tools beside the originals: same broker, same flags, same stdout and exit code."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from contextlib import contextmanager

import pytest
from confluent_kafka import Consumer, Producer

from kbroker.cli.kafka_tools import main
from tests.compat import registry
from tests.compat.tools import LOG_ENTRY, RUN_LIMIT_S, Tools
from tests.support.peers import Endpoint, start_peer
from tests.support.raw_share import ACCEPT, Queue
from tests.support.waiting import eventually

PACKAGE = "org.apache.kafka.tools"
CLASSES = {
    "kafka-topics": f"{PACKAGE}.TopicCommand",
    "kafka-broker-api-versions": f"{PACKAGE}.BrokerApiVersionsCommand",
    "kafka-cluster": f"{PACKAGE}.ClusterTool",
    "kafka-configs": "org.apache.kafka.tools.ConfigCommand",
    "kafka-console-consumer": f"{PACKAGE}.consumer.ConsoleConsumer",
    "kafka-groups": f"{PACKAGE}.GroupsCommand",
    "kafka-consumer-groups": f"{PACKAGE}.consumer.group.ConsumerGroupCommand",
    "kafka-share-groups": f"{PACKAGE}.consumer.group.ShareGroupCommand",
}
MIXED = "mixed-and-with-a-long-name"
NOON_MS = 1_767_268_800_000  # 2026-01-01T12:00:00Z


@pytest.fixture(scope="module")
def java():
    return registry.CLIENTS["java"].argv()[:-1]


@pytest.fixture(scope="module")
def servers(certificates, tmp_path_factory):
    """A kbroker of this module's own: the tools list all topics and groups, and change defaults."""
    peer = start_peer(
        "kbroker",
        tmp_path_factory.mktemp("kafka-tools"),
        certificates,
        {"group.consumer.heartbeat.interval.ms": "200"},
    )
    yield peer.plain.servers
    peer.close()


@pytest.fixture(scope="module")
def theirs(java, servers, tmp_path_factory):
    tools = Tools([*java, "Tools"], tmp_path_factory.mktemp("java") / "tools.log")

    def run(line):
        name, *args = shlex.split(line)
        done = tools(CLASSES[name], *args, "--bootstrap-server", servers)
        return done.code, LOG_ENTRY.sub("", done.out)

    yield run
    tools.close()


@pytest.fixture
def ours(servers, capsys):
    def run(line):
        return main([*shlex.split(line), "--bootstrap-server", servers]), capsys.readouterr().out

    return run


@pytest.fixture(scope="module", autouse=True)
def _contents(servers, theirs):
    """Two topics, records, quotas, the group `idle` without members, `busy` with one, and one with both protocols."""
    for line in (
        "kafka-topics --create --topic orders --partitions 2 --config retention.ms=-1",
        "kafka-topics --create --topic numbers-with-a-long-name --partitions 1",
        "kafka-configs --alter --group planned --add-config consumer.session.timeout.ms=50000",
        "kafka-configs --alter --client app --add-config producer_byte_rate=10240000,consumer_byte_rate=2048",
        "kafka-configs --alter --user ann --client-defaults --add-config producer_byte_rate=10000000",
    ):
        assert 0 == theirs(line)[0]
    producer = Producer({"bootstrap.servers": servers})
    records = [("k", "one", [("a", "1"), ("b", None)]), (None, "zwölf", []), ("gone", None, [])]
    for index, (key, value, headers) in enumerate(records):
        producer.produce("orders", value, key, partition=0, headers=headers, timestamp=NOON_MS + index)
    producer.produce("numbers-with-a-long-name", (-42).to_bytes(8, signed=True))
    assert 0 == producer.flush(RUN_LIMIT_S)
    theirs("kafka-consumer-groups --reset-offsets --group idle --topic orders:0 --to-offset 1 --execute")
    member = Consumer({"bootstrap.servers": servers, "group.id": "busy", "auto.offset.reset": "earliest"})
    member.subscribe(["orders"])
    member.commit(member.poll(RUN_LIMIT_S), asynchronous=False)
    with mixed_members(servers):
        yield
    member.close()


@contextmanager
def mixed_members(servers):
    """Two members that share `orders`. librdkafka sends their heartbeats without a poll."""
    settings = {"bootstrap.servers": servers, "group.id": MIXED, "enable.auto.commit": False}
    classic = {"partition.assignment.strategy": "range", "heartbeat.interval.ms": 100}
    members = [Consumer(settings | own) for own in ({"group.protocol": "consumer"}, classic)]

    def shares():
        for each in members:
            each.poll(0.02)
        return [len(each.assignment()) for each in members]

    members[0].subscribe(["orders"])
    eventually(shares, equals=[2, 0])
    members[1].subscribe(["orders"])
    eventually(shares, equals=[1, 1])
    yield
    for each in members:
        each.close()


def unordered(result):
    """Sort lines, and the configs in a line: Kafka prints both in the order of a hash table."""
    code, out = result
    out = re.sub(r"(?<=Configs: ).*", lambda found: ",".join(sorted(found[0].split(","))), out)
    return code, sorted(line.rstrip(" ") for line in out.split("\n"))


def commands(start, *endings):
    return [f"{start} {ending}" for ending in endings]


def properties(text):
    return " ".join(f"--formatter-property {each}" for each in text.split())


@pytest.mark.parametrize(
    "line",
    [
        *commands(
            "kafka-topics",
            "--list",
            "--list --exclude-internal",
            "-list --topic=ord.*,none",
            "--list --topic none",
            "--describe --topic none",
            "--describe --topic none --if-exists",
            "--describe --under-replicated-partitions",
            "--describe --unavailable-partitions --under-min-isr-partitions",
            "--describe --topic orders --at-min-isr-partitions",
            "--create --topic orders",
            "--create --topic orders --if-not-exists",
            "--create --topic wide --replication-factor 3",
            "--alter --topic orders --partitions 1",
            "--delete --topic none",
            "--delete --topic none --if-exists",
        ),
        *commands("kafka-cluster", "cluster-id", "list-endpoints"),
        *commands(
            "kafka-configs --describe",
            "--topic orders",
            "--topic none",
            "--entity-type topics --entity-name orders --all",
            "--entity-type brokers",
            "--entity-type brokers --all",
            "--broker 77",
            "--entity-type clients",
            "--user ann --client-defaults",
        ),
        *commands(
            "kafka-console-consumer",
            "--topic orders --from-beginning --max-messages 3",
            "--include ord.* --from-beginning --max-messages 2",
            "--topic orders --partition 0 --offset 1 --max-messages 1",
            "--topic orders --partition 0 --timeout-ms 200",
            "--topic numbers-with-a-long-name --from-beginning --max-messages 1 "
            "--value-deserializer org.apache.kafka.common.serialization.LongDeserializer",
        ),
        *commands(
            "kafka-console-consumer --topic orders --partition 0 --offset earliest --max-messages 3",
            properties(
                "print.key=true print.timestamp=true print.partition=true print.offset=true print.headers=true"
            ),
            properties("print.key=true key.separator== line.separator=; null.literal=nil"),
            properties("print.value=false print.headers=true headers.separator=+"),
            "--isolation-level read_committed",
        ),
        *commands(
            "kafka-consumer-groups --reset-offsets --group idle --all-topics",
            "--to-earliest",
            "--to-latest",
            "--to-offset 99",
            "--to-offset 0",
            "--shift-by -1",
            "--to-datetime 2026-01-01T12:00:00.002",
            "--to-datetime 2026-01-01T13:00:00.001+01:00",
            "--by-duration P18000D",
            "--to-latest --export",
        ),
    ],
)
def test_both_tools_print_the_same_bytes(theirs, ours, line):
    assert theirs(line) == ours(line)


@pytest.mark.parametrize(
    "line",
    [
        *commands("kafka-topics --describe", "", "--topic orders", "--topics-with-overrides"),
        "kafka-configs --describe --entity-type topics",
        *commands("kafka-consumer-groups --list", "", "--state", "--state stable", "--type classic --state"),
        *commands(
            "kafka-consumer-groups --describe --group idle --group busy",
            "",
            "--verbose",
            "--members",
            "--members --verbose",
            "--state",
            "--state --verbose",
        ),
        "kafka-consumer-groups --describe --all-groups",
        "kafka-consumer-groups --list --type consumer",
        *commands(
            "kafka-configs --describe --entity-type groups", "", "--entity-name planned", "--entity-name none"
        ),
        *commands(
            f"kafka-consumer-groups --describe --group {MIXED}", "--members --verbose", "--state --verbose"
        ),
        *commands(
            "kafka-groups --list", "", "--consumer", "--group-type Classic --protocol consumer", "--share"
        ),
        "kafka-consumer-groups --reset-offsets --group idle --topic orders --to-current",
        "kafka-consumer-groups --reset-offsets --group idle --group new --topic orders --to-latest --export",
    ],
)
def test_both_tools_print_the_same_lines(theirs, ours, line):
    assert unordered(theirs(line)) == unordered(ours(line))


def test_both_tools_print_the_same_versions_of_the_apis_that_the_broker_has(theirs, ours):
    code, out = theirs("kafka-broker-api-versions")

    assert (code, re.sub(r",\n.*UNSUPPORTED", "", out)) == ours("kafka-broker-api-versions")


@pytest.mark.parametrize(
    "line",
    [
        *commands(
            "kafka-topics",
            "",
            "--list --describe",
            "--list --nonsense",
            "--lis",
            "--create",
            "--create --topic t --partitions 0",
            "--alter --topic orders --config a=b",
        ),
        *commands(
            "kafka-configs",
            "--describe",
            "--alter --topic orders",
            "--alter --topic orders --add-config a=b",
            "--alter --topic none --add-config retention.ms=1",
        ),
        *commands("kafka-console-consumer", "", "--topic orders --offset 1"),
        *commands(
            "kafka-consumer-groups",
            "--describe",
            "--describe --group none",
            "--delete --group none",
            "--delete --group busy",
            f"--delete --group {MIXED}",
            "--reset-offsets --group busy --all-topics --to-latest --execute",
            "--delete-offsets --group busy --topic orders",
        ),
    ],
)
def test_both_tools_end_a_refused_command_with_the_same_code(theirs, ours, line):
    (their_code, their_out), (our_code, our_out) = theirs(line), ours(line)

    assert (their_code, "\nError: " in their_out) == (our_code, "\nError: " in our_out)


def test_both_tools_show_and_change_a_share_group_alike(theirs, ours, servers):
    def check(*endings):
        for line in commands("kafka-share-groups", *endings):
            (their_code, their_out), (our_code, our_out) = theirs(line), ours(line)
            assert (their_code, their_out.split()) == (our_code, our_out.split()), line

    views = [
        f"--describe --group jobs {view} {more}"
        for view in ("", "--members", "--state")
        for more in ("", "--verbose")
    ]
    with Queue(Endpoint(servers), "jobs") as queue:
        queue.produce(5)
        worker = queue.worker()
        worker.take()
        worker.acknowledge((0, 0, ACCEPT), (2, 2, ACCEPT))
        check("--list", "--list --state", *views)
        worker.acknowledge(epoch=-1)
        worker.leave()
        check(
            "--describe --group jobs --members",
            "--reset-offsets --group jobs --all-topics --to-latest --execute",
        )
        assert (5, 0) == queue.progress()
        for line in "--delete-offsets --group jobs --topic jobs", "--delete --group jobs":
            told = []
            for tool in theirs, ours:
                queue.alter(1)
                told.append(tool(f"kafka-share-groups {line}")[1].split())
                assert -1 == queue.progress()[0]
            assert told[0] == told[1]
    ours("kafka-topics --delete --topic jobs")


def test_both_tools_make_the_same_changes(theirs, ours):
    """Each side runs the changes in turn. Kafka's tool looks at the result of each change."""
    topic, group = "kafka-topics --describe --topic fresh", "kafka-consumer-groups --describe --group fresh"
    defaults, quota = "kafka-configs --describe --broker-defaults", "kafka-configs --describe --ip 127.0.0.9"
    steps = [
        (
            "kafka-topics --create --topic fresh --partitions 2 --replication-factor 1 --config segment.ms=99999",
            topic,
        ),
        ("kafka-topics --alter --topic fre.h --partitions 3", topic),
        (
            "kafka-configs --alter --topic fresh --add-config cleanup.policy=[compact,delete],retention.ms=5",
            topic,
        ),
        ("kafka-configs --alter --topic fresh --delete-config retention.ms,segment.ms", topic),
        (
            "kafka-configs --alter --entity-type brokers --entity-default --add-config message.max.bytes=99999",
            defaults,
        ),
        ("kafka-configs --alter --broker-defaults --delete-config message.max.bytes", defaults),
        ("kafka-configs --alter --ip 127.0.0.9 --add-config connection_creation_rate=5", quota),
        ("kafka-configs --alter --ip 127.0.0.9 --delete-config connection_creation_rate", quota),
        ("kafka-console-consumer --topic orders --group fresh --from-beginning --max-messages 1", group),
        ("kafka-console-consumer --topic orders --group fresh --from-beginning --max-messages 1", group),
        (
            "kafka-consumer-groups --reset-offsets --group fresh --topic orders:0 --shift-by -1 --execute",
            group,
        ),
        ("kafka-consumer-groups --delete-offsets --group fresh --topic orders:1", group),
        ("kafka-consumer-groups --delete --group fresh", group),
        ("kafka-topics --delete --topic fresh", topic),
    ]

    def transcript(run):
        return [(change, run(change), re.sub(r"TopicId: \S+", "", theirs(look)[1])) for change, look in steps]

    assert transcript(theirs) == transcript(ours)


@pytest.mark.parametrize(
    ("options", "stdin", "code", "count"),
    [
        ("", "one\r\n\nzwölf\tx\nlast", 0, 4),
        ("parse.key=true key.separator=:", "a:1:2\n:2\nb:\nno key\nc:3\n", 1, 3),
        (
            "parse.key=true parse.headers=true null.marker=N ignore.error=true",
            "a:1,b:N,c\tk\tv\nN\tN\tN\nbare\n",
            0,
            3,
        ),
    ],
)
def test_both_console_producers_write_the_same_records(
    java, servers, ours, topic, options, stdin, code, count
):
    def written_by(command, name):
        ours(f"kafka-topics --create --topic {name} --partitions 1")
        args = [
            "--bootstrap-server",
            servers,
            "--topic",
            name,
            *(f"--property={each}" for each in options.split()),
        ]
        done = subprocess.run(
            [*command, *args], input=stdin.encode(), capture_output=True, timeout=RUN_LIMIT_S, check=False
        )
        assert code == done.returncode, done.stderr
        ends = ours(f"kafka-consumer-groups --reset-offsets --group g --topic {name} --to-latest --export")
        assert (0, f"{name},0,{count}\n\n") == ends
        shown = properties("print.key=true print.headers=true")
        return ours(f"kafka-console-consumer --topic {name} --from-beginning --max-messages {count} {shown}")

    expected = written_by([*java, f"{PACKAGE}.ConsoleProducer"], f"{topic}-theirs")

    assert expected == written_by(
        [sys.executable, "-m", "kbroker.cli.kafka_tools", "kafka-console-producer"], topic
    )

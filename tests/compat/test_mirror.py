"""`kbroker mirror` from Apache Kafka: a secured cluster whose leaders move, and whole applications."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from kbroker.testing import Broker, ExternalBroker
from tests.compat.application import WAIT_S, properties
from tests.compat.exact_counts import ExactCounts
from tests.compat.operator_shell import SCRAM, Operator
from tests.support.acls import AUTHORIZER, PASSWORD
from tests.support.clients import require
from tests.support.mirrors import Mirrors, begin, commit, committed, run, start_share_group, transactional
from tests.support.peers import free_ports
from tests.support.registry import RegistryProcess, record
from tests.support.waiting import eventually
from tools import kafka

# test_moving.py has the run of CI.
pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]


@pytest.fixture
def stack(peer_kind):
    if peer_kind != "kbroker":
        pytest.skip("starts its own brokers")
    if why := kafka.missing():
        require("Apache Kafka", why.partition(": ")[2], found=False)
    with ExitStack() as running:
        yield running


def three_secured_kafkas(stack, folder):
    """Return the brokers, and the client file of the user mirror. The listeners in plain text are for the set-up."""
    Operator(folder, stack).run("kbroker certs authority; kbroker certs broker 127.0.0.1")
    ports, brokers = free_ports(9), []
    options = AUTHORIZER | {
        "controller.quorum.voters": ",".join(f"{node}@127.0.0.1:{ports[node]}" for node in range(3)),
        "super.users": "User:ANONYMOUS",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "listener.name.apps.scram-sha-512.sasl.jaas.config": f"{SCRAM};",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": f"{folder}/certs/broker.pem",
        **{
            f"{each}.replication.factor": "3"
            for each in ("default", "offsets.topic", "transaction.state.log")
        },
    }
    for node in range(3):
        broker = kafka.Kafka(
            port=ports[3 + node],
            controller_port=ports[node],
            folder=folder / f"kafka-{node}",
            config=options | {"node.id": str(node)},
            cluster_id="MkU3OEVBNTcwNTJENDM2Qg",
            short_lived=True,
        )
        broker.add_listener("APPS", "SASL_SSL", ports[6 + node])
        broker.prepare()
        brokers.append(broker)
    for broker in brokers:
        stack.callback(broker.kill)
        broker.start(wait=False)
    for broker in brokers:
        broker.wait_until_serving()
    client = {
        "bootstrap.servers": ",".join(f"127.0.0.1:{port}" for port in ports[6:]),
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.jaas.config": f'{SCRAM} username="mirror" password="{PASSWORD}";',
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": f"{folder}/certs/ca.pem",
    }
    return brokers, properties(folder / "old.properties", client)


def test_three_secured_brokers_are_copied_with_the_least_rights_while_their_leaders_move(stack, tmp_path):
    def write():
        for end in producer.abort_transaction, producer.commit_transaction:
            begin(producer, *(("t", f"{number}", None, number % 6) for number in range(600)))
            end(WAIT_S)

    brokers, file = three_secured_kafkas(stack, tmp_path)
    old, new = brokers[2], stack.enter_context(Broker())
    mirror = stack.enter_context(Mirrors(file, new, tmp_path))
    eventually(lambda: run(old, "topic", "create", "t", "--partitions", 6, code=None).exit_code, equals=0)
    assert "the source: 127.0.0.1" in mirror("status", code=1).stderr
    (tmp_path / "password").write_text(PASSWORD)
    run(old, "user", "create", "mirror", "--password-file", tmp_path / "password")
    run(old, "acl", "allow", "mirror", "describe", "--group", "*")
    run(old, "acl", "allow", "mirror", "read", "--topic", "t")
    eventually(
        lambda: (
            "the source: the mirror's user does not have DESCRIBE_CONFIGS"
            in mirror("status", code=None).stdout
        )
    )
    run(old, "acl", "allow", "mirror", "describe-configs", "--topic", "t")
    producer = transactional(old, "writer")
    mirror.follow()

    for broker, end in (brokers[0], brokers[0].kill), (brokers[1], brokers[1].stop):
        write()
        eventually(lambda: mirror.status()["t"]["lag"], equals=0)
        end()
        write()
        broker.start()
    eventually(lambda: len(committed(new, "t")), equals=2400)
    run(old, "consume", "t", "--group", "billing", "--stop-at-end")
    mirror("promote")

    with ExternalBroker(old.bootstrap_servers) as source:
        assert (source.records("t", isolation="read_uncommitted"), committed(source, "t")) == (
            new.records("t", isolation="read_uncommitted"),
            committed(new, "t"),
        )
        assert {} != source.committed_offsets("billing") == new.committed_offsets("billing")


def test_a_second_attempt_brings_kafkas_later_records_its_compacted_topic_and_its_rewound_groups(
    stack, tmp_path
):
    def offsets():
        return [new.committed_offsets(each).get(("t", 0)) for each in groups]

    options = {"log.cleaner.backoff.ms": "200", "log.retention.hours": "720"}
    old, new = (
        stack.enter_context(kafka.Kafka(short_lived=True, config=options)),
        stack.enter_context(Broker()),
    )
    source = stack.enter_context(ExternalBroker(old.bootstrap_servers))
    mirror, groups = (
        Mirrors(old.bootstrap_servers, new, tmp_path),
        ("reset", "deleted", "workers", "dismissed"),
    )
    brief = {
        "cleanup.policy": "compact",
        "delete.retention.ms": 0,
        "segment.ms": 200,
        "min.cleanable.dirty.ratio": 0,
    }
    source.create_topic("table", config=brief)
    for number in range(40):
        source.produce("table", "x" * 300_000, key=f"key {number // 2}")
    eventually(
        lambda: source.produce("table", "x", key="last") and len(source.records("table")) < 30, pause_s=1
    )
    source.produce(source.create_topic("t"), *"abcde")
    for group, set_offset in zip(groups, (commit, commit, start_share_group, start_share_group), strict=True):
        set_offset(old, group, 4)
    assert '"retention.ms": "2592000000"' in run(old, "export").stdout
    mirror("promote", "--topic", "t")
    source.produce("t", "back at Kafka")

    assert "1 offset since the promotion" in mirror("promote", code=1).stderr
    new.delete_topic("t")
    mirror("follow", "--once")
    assert [4, 4, 4, 4] == offsets()
    commit(old, "reset", 1)
    start_share_group(old, "workers", 2)
    for group in "deleted", "dismissed":
        run(old, "group", "delete", group)
    mirror("promote")

    assert (source.records("t"), [1, None, 2, None]) == (new.records("t"), offsets())
    assert {each.key for each in source.records("table")} == {each.key for each in new.records("table")}


@pytest.mark.parametrize("protocol", ["classic", "streams"])
def test_streams_with_exactly_once_a_share_group_and_a_registry_go_on_at_the_target(
    stack, tmp_path, protocol
):
    def work(cluster, count):
        words = ("--bootstrap-server", cluster.bootstrap_servers, "--topic", "jobs", "--group", "workers")
        tool = "org.apache.kafka.tools.consumer.ConsoleShareConsumer"
        return [
            each
            for each in kafka.run(tool, *words, "--max-messages", str(count)).stdout.split()
            if "job-" in each
        ]

    old, new = stack.enter_context(kafka.Kafka(short_lived=True)), stack.enter_context(Broker())
    source = stack.enter_context(ExternalBroker(old.bootstrap_servers))
    jobs = [f"job-{number}" for number in range(60)]
    source.produce(source.create_topic("jobs"), *jobs[:10])
    run(old, "config", "set", "group", "workers", "share.auto.offset.reset=earliest")
    assert jobs[:10] == work(old, 10)
    source.produce("jobs", *jobs[10:])
    with RegistryProcess(old.bootstrap_servers) as registry:
        first = registry.api.register("a", record("one"))
    counting = ExactCounts(stack, old.bootstrap_servers, "words", tmp_path, protocol=protocol)
    counting.start("only")
    run(old, "export", tmp_path / "cluster.json")
    run(new, "import", tmp_path / "cluster.json")
    mirror = stack.enter_context(Mirrors(old.bootstrap_servers, new, tmp_path))
    mirror.follow()
    counting.wait_for_commits()

    counting.end("only")
    counting.stop_feeding()
    eventually(
        lambda: mirror("promote", code=None).output,
        such_that=lambda said: "open for" in said,
        limit_s=WAIT_S,
        pause_s=1,
    )

    counting.feed(new.bootstrap_servers)
    counting.start("only")
    counting.wait_for_commits()
    counting.check()
    start = new.committed_offsets("workers")["jobs", 0]
    assert (True, jobs[start:]) == (start <= 10, work(new, len(jobs) - start))
    with RegistryProcess(new.bootstrap_servers) as registry:
        assert [first + 1, first] == [
            registry.api.register(name, record(field)) for name, field in (("b", "two"), ("a", "one"))
        ]

"""No command waits for a response once for each topic, partition, group, user, transaction or subject.

Each scenario runs its command lines in order, on a broker with few items and on a broker with many. In a line, a word
with # is repeated for each item's number. A new command needs a line or an exemption.
"""

import asyncio
import json
import shlex
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import click
import pytest

from kbroker.cli import common, kafka_tools, main
from kbroker.cli.terminal import questions
from kbroker.client.admin import groups, share_offsets
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.producing.transactional_producer import TransactionalProducer
from kbroker.client.tasks import all_of
from kbroker.mirror import following, promotion
from kbroker.protocol.records import record
from kbroker.testing import Broker, SchemaRegistry
from tests.support.acls import AUTHORIZER
from tests.support.raw_client import address_of
from tests.support.round_trips import RoundTrips

FEW, MANY = 3, 60


class Line(NamedTuple):
    """A command line, and the number of trips that it may add for each item.

    A limit is less than one trip above what the command needs, so that any serial loop exceeds it.
    """

    text: str
    trips_per_item_max: float = 0.5


PRUNE = "--prune --allow-delete --allow-wider-access"

# `fill` creates the topics t#, the topic `wide` with a partition for each item, the groups g# and the share groups s#,
# and the group `all` and the share group `jobs`, which read every topic.
SCENARIOS = {
    "topics": [
        "topic list",
        "topic describe wide",
        "topic size t#",
        "topic size --by-partition",
        "topic rates t# --interval 1",
        "cluster status",
        "cluster elect-leaders t#",
        "cluster accept-loss t#",
        "cluster reuse-offsets t#",
        "cluster balance --dry-run",
        "doctor --topic wide",
        "client list --interval 1",
        "config get topic wide",
        "config set topic wide retention.ms=1d",
        "config set broker 0 log.retention.ms=2d",
        "produce wide -K :",
        "consume wide t# -e",
        "consume wide t# -e --from -1",
        "consume wide t# -e -g reader",
        "topic delete-records wide --before end",
        "topic alter wide --partitions 70 --replication-factor 1",
        "topic create new#",
        "topic delete t#",
        "topic delete-records wide --before end --purge",
        "kafka-topics --list",
        "kafka-topics --describe",
        "kafka-topics --alter --topic new.* --partitions 2",
        "kafka-configs --describe --entity-type topics",
        "kafka-topics --delete --topic new.*",
    ],
    "groups": [
        "group list --time-lag",
        "group describe all --time-lag",
        "group describe jobs",
        "group reset-offsets all --to beginning --execute",
        "group reset-offsets all --topic=t# --to end --execute",
        "group reset-offsets jobs --to beginning --execute",
        "group resend jobs --execute",
        "group delete-offsets all --topic=t#",
        "kafka-groups --list",
        "kafka-configs --describe --entity-type groups",
        "kafka-consumer-groups --list",
        "kafka-consumer-groups --describe --all-groups",
        "kafka-consumer-groups --describe --all-groups --state",
        "kafka-consumer-groups --reset-offsets --all-groups --all-topics --to-earliest --execute",
        "kafka-consumer-groups --delete-offsets --group=g# --topic wide",
        "kafka-share-groups --list",
        "kafka-share-groups --describe --all-groups",
        "kafka-share-groups --reset-offsets --group=s# --all-topics --to-earliest --execute",
        "kafka-share-groups --delete-offsets --group=s# --topic wide",
        "kafka-share-groups --delete --group=s#",
        "group delete g#",
    ],
    "transactions": [
        "transaction list",
        "transaction describe x0",
        "transaction find-hanging",
        "transaction find-hanging --topic=t#",
        "kafka-transactions list",
        "kafka-transactions find-hanging --broker-id 0 --max-transaction-timeout 0",
        "transaction abort x0",
        "kafka-consumer-groups --delete --group=g#",
    ],
    "access": [
        "apply users.json",
        "apply acls.json",
        "apply quotas.json",
        "apply users.json --reset-passwords",
        "user list",
        "quota list",
        "acl list --topic=t#",
        "acl allow ann read --topic=t#",
        "acl deny ann write --topic=t#",
        "acl remove ann read --topic=t#",
        "kafka-configs --describe --entity-type users",
        f"apply empty.json {PRUNE} --without topics --without groups",
        "apply users.json",
        "user delete u#",
    ],
    "apply": [
        "apply changed.json --allow-delete",
        "apply changed.json --check",
        "apply letters.json",
        "export exported.yaml",
        "import exported.yaml -b {other}",
        f"apply empty.json {PRUNE}",
    ],
    "schemas": [
        # New schemas are registered in order. Only eight other requests are sent to a registry at once.
        Line("apply schemas.json --schema-registry {registry}", 2.5),
        "apply schemas.json --schema-registry {registry}",
        Line("apply versions.json --schema-registry {registry} --dry-run", 0.75),
        "schema list --schema-registry {registry}",
        f"apply no-schemas.json {PRUNE} --schema-registry {{registry}}",
    ],
    "mirror": [
        # These commands go over all groups several times, in portions.
        Line("mirror copy --from {broker} -b {other} --topic t*", 1.25),
        Line("mirror follow --from {broker} -b {third} --once", 1),
        Line("mirror status --from {broker} -b {third}", 0.75),
        Line("mirror promote --from {broker} -b {third}", 2.25),
    ],
    "backup": [
        "backup now",
        "backup restore {bucket} --topic wide --as restored --offsets",
    ],
    "trash": [
        "topic delete wide t#",
        "trash list",
        "changes -o json",
        "trash restore wide",
        # Topics are restored one after another, so that only one of them is locked at a time.
        Line("trash restore t# --no-offsets", 26.5),
        "trash purge wide t#",
        "topic delete-records wide --before end",
        "topic delete wide t# --purge",
    ],
}

EXEMPT = {
    "runs a server until it is stopped": ["start", "dev", "console", "registry"],
    "uses only files or a bucket": [
        *("certs", "init", "profile", "monitoring", "completion", "recover", "dump-log", "kafka-storage"),
        *("backup list", "backup verify"),
    ],
    "concerns one user, quota or subject": [
        *("user create", "user password", "quota set", "quota remove"),
        *("schema check", "schema compatibility", "schema delete", "schema diff", "schema id-floor"),
        *("schema register", "schema show", "schema versions"),
    ],
    "concerns only the brokers": ["kafka-broker-api-versions", "kafka-cluster", "cub"],
    "needs several brokers, and moves replicas as `cluster balance` does": ["cluster remove"],
    "runs the code of `produce` or `consume`": ["kafka-console-producer", "kafka-console-consumer"],
}


def lines_of(scenario):
    return [each if isinstance(each, Line) else Line(each) for each in SCENARIOS[scenario]]


def commands_of(group, *path):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from commands_of(command, *path, name)
        else:
            yield " ".join([*path, name])


def test_every_command_has_a_line_or_an_exemption():
    commands = [*commands_of(main), *kafka_tools.TOOLS]
    exempt = [name for names in EXEMPT.values() for name in names]
    lines = [line.text for scenario in SCENARIOS for line in lines_of(scenario)]

    def begins(text, words):
        return f"{text} ".startswith(f"{words} ")

    counted = {each for each in commands if any(begins(line, each) for line in lines)}
    exempted = {each for each in commands if any(begins(each, name) for name in exempt)}
    assert set() == set(commands) - counted - exempted
    assert set() == counted & exempted
    assert [] == [name for name in exempt if not any(begins(each, name) for each in commands)]


def write_files(count):
    def each(**entry):
        return [json.loads(json.dumps(entry).replace("#", str(number))) for number in range(count)]

    letters = "errors.deadletterqueue.topic.name"
    files = {
        "topics": {"topics": [*each(name="t#"), {"name": "wide", "partitions": count}]},
        "changed": {
            "topics": each(
                name="t#",
                partitions=2,
                configs={"retention.ms": "1#000", "remote.storage.enable": "false"},
            ),
            "groups": each(name="s#", configs={letters: "dlq.old#"}),
        },
        "letters": {"groups": each(name="s#", configs={letters: "dlq.new#"})},
        "users": {"users": each(name="u#", password_env="PASSWORD")},
        "acls": {"acls": each(principal="User:u#", operations=["read"], topic="t#")},
        "quotas": {"quotas": each(entity={"user": "u#"}, limits={"producer_byte_rate": "1MiB"})},
        "schemas": {"schemas": each(subject="t#-value", schema='"int"', compatibility="backward")},
        "versions": {"schemas": each(subject="t#-value", schema='"long"')},
        "no-schemas": {"prefixes": [f"t{number}" for number in range(count)], "schemas": []},
        "empty": {"prefixes": [f"{letter}{number}" for letter in "stu" for number in range(count)]}
        | {name: [] for name in ("topics", "groups", "users", "acls", "quotas")},
    }
    for name, content in files.items():
        Path(f"{name}.json").write_text(json.dumps(content))


async def fill(cluster, count, *, with_transactions):
    async def add(number):
        own = {(f"t{number}", 0): 0, ("wide", number): 0}
        await groups.commit(cluster, f"g{number}", own)
        await share_offsets.set_start_offsets(cluster, f"s{number}", own)
        producer = TransactionalProducer(cluster, f"x{number}")
        await producer.start()
        if with_transactions:
            await producer._add(own)
            await all_of(producer.send(tp, [record(b"open")]) for tp in own)
        else:
            async with producer.transaction(own):
                await all_of(producer.send(tp, [record(b"committed")]) for tp in own)
        return own

    async with cluster:
        every = {tp: 0 for own in await all_of(map(add, range(count))) for tp in own}
        await groups.commit(cluster, "all", every)
        await share_offsets.set_start_offsets(cluster, "jobs", every)


class Placeholders(ExitStack):
    """The values of the placeholders in command lines. A further server is started when a line needs it."""

    def __init__(self, folder):
        super().__init__()
        self._values = {"bucket": f"file://{folder}/bucket"}
        options = {"allow.everyone.if.no.acl.found": "true", "super.users": "User:ANONYMOUS"}
        self._options = AUTHORIZER | options | {"kbroker.audit.log": "off"}

    def start(self, **options):
        self.broker = self.enter_context(Broker(self._options, **options))
        self._values["broker"] = self.broker.bootstrap_servers

    def __getitem__(self, name):
        if name == "registry" and name not in self._values:
            self._values[name] = self.enter_context(SchemaRegistry(self["broker"])).url
        elif name not in self._values:
            self._values[name] = self.enter_context(Broker(self._options)).bootstrap_servers
        return self._values[name]


@pytest.fixture
def count_trips(cli, monkeypatch, tmp_path, capsys):
    """Return the number of trips of each line of a scenario. Commands ask first, which takes the most lookups."""
    monkeypatch.setattr(questions, "find_caller", lambda: questions.Caller.TYPED)
    monkeypatch.setattr(common, "agrees", lambda question: True)
    monkeypatch.setattr(promotion, "QUIET_SECONDS", 0)
    monkeypatch.setattr(following, "SETTLE_SECONDS", 0)
    monkeypatch.setenv("PASSWORD", "a secret")

    def run(line, count, placeholders):
        words = [
            word.replace("#", str(number))
            for word in shlex.split(line.format_map(placeholders))
            for number in range(count if "#" in word else 1)
        ]
        with RoundTrips() as trips:
            if words[0] in kafka_tools.TOOLS:
                code = kafka_tools.main([words[0], "--bootstrap-server", placeholders["broker"], *words[1:]])
                printed = capsys.readouterr()
                assert (0, False) == (code, "Error" in printed.out), f"{line}: {printed}"
            else:
                cli(*words, stdin=b"".join(b"%d:value\n" % key for key in range(10 * count)))
        assert trips.count, line
        return trips.count

    def count_trips(scenario, count):
        (folder := tmp_path / str(count)).mkdir()
        monkeypatch.chdir(folder)
        write_files(count)
        with Placeholders(folder) as placeholders:
            placeholders.start(
                **{"kbroker_bucket_url": placeholders["bucket"]} if scenario == "backup" else {},
                kbroker_trash_keep_ms=3_600_000 if scenario == "trash" else 0,
            )
            monkeypatch.setenv("KBROKER_BOOTSTRAP", placeholders["broker"])
            cli("apply", "topics.json")
            cli("topic", "create", "dlq.jobs", "-c", "errors.deadletterqueue.group.enable=true")
            placeholders.broker.configure_group("jobs", {"errors.deadletterqueue.topic.name": "dlq.jobs"})
            cluster = Cluster([Address(*address_of(placeholders["broker"]))])
            asyncio.run(fill(cluster, count, with_transactions=scenario == "transactions"))
            return [run(line.text, count, placeholders) for line in lines_of(scenario)]

    return count_trips


@pytest.mark.slow
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_no_command_makes_a_round_trip_for_each_item(count_trips, scenario):
    rows = list(zip(lines_of(scenario), count_trips(scenario, FEW), count_trips(scenario, MANY), strict=True))

    print(*(f"{few:4} {many:4}  {line.text}" for line, few, many in rows), sep="\n")
    assert [] == [
        line.text for line, few, many in rows if many - few > line.trips_per_item_max * (MANY - FEW)
    ]

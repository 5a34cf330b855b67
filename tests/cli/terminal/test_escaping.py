"""Control characters in every name that a user can choose, and every command that lists."""

import json
import re
import shlex
from contextlib import ExitStack

import click
import click.testing
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from kbroker.cli import kafka_tools, main
from kbroker.cli.terminal import output
from kbroker.testing import Broker, SchemaRegistry
from tests.support.acls import AUTHORIZER
from tests.support.failed_jobs import FailedJobs
from tests.support.waiting import LIMIT_S, eventually

# A title for the terminal, a C1 control, an override of the direction, and a further row and cell.
NAME = "x\x1b]0;y\x07\x9b\u202e\nFORGED\tFORGED"
ESCAPED = r"x\x1b]0;y\x07\x9b\u202e\nFORGED\tFORGED"
SUBJECT = "x\u202e\u2028FORGED"  # a registry refuses control characters
RAW = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202e\u2028]|[\n\t]FORGED")

# The arguments of each command, in which NAME stands for the name. Those behind a * must show it.
COMMANDS = """\
topic list
topic describe jobs
topic size
topic rates --interval 1
topic delete-records jobs --before 1 --dry-run
* group list
* group describe NAME
group describe jobs
* group resend jobs
group reset-offsets NAME --to earliest
* group delete NAME --yes
* topic delete NAME --yes
group delete-offsets NAME-FORM --topic jobs
* group delete NAME-FORM --yes
* trash list
* changes
* changes --commands
* transaction list
* transaction describe NAME
transaction find-hanging
schema list
schema versions SUBJECT
config get group NAME
cluster status
cluster balance
cluster remove 7 --dry-run
* user list
* acl allow ann read --group NAME-more
* acl deny ann read --group NAME-more
* acl list
acl list --topic jobs --readers
* acl remove ann read --group NAME-more
* quota list
* client list --interval 1
* apply kafka.yaml --dry-run --prune
* import kafka.yaml --dry-run
profile list
certs show --dir certs
backup list BUCKET
backup verify BUCKET
* backup restore BUCKET --topic dlq.jobs --as restored-FORM --group NAME-idle
mirror copy --from SOURCE --topic restored-FORM -b TARGET
* mirror status --from SOURCE -b TARGET
mirror promote --force -b TARGET
doctor
"""
# It never ends, and has the table of `mirror copy`.
NOT_RUN = {"mirror follow"}
KAFKA_TOOLS = """\
* kafka-consumer-groups --list
* kafka-consumer-groups --describe --all-groups
* kafka-consumer-groups --describe --all-groups --members --verbose
* kafka-consumer-groups --describe --all-groups --state
* kafka-consumer-groups --reset-offsets --all-groups --all-topics --to-earliest --dry-run
kafka-share-groups --list
kafka-share-groups --describe --group jobs --members
* kafka-transactions list
* kafka-configs --describe --entity-type users
* kafka-configs --describe --entity-type clients
* kafka-configs --describe --entity-type groups
kafka-topics --describe
"""


@pytest.fixture(scope="module")
def bucket(tmp_path_factory):
    return tmp_path_factory.mktemp("bucket").as_uri()


@pytest.fixture(scope="module")
def broker(bucket):
    options = {"super.users": "User:ANONYMOUS", "kbroker.audit.log": "off", "kbroker.bucket.url": bucket}
    with Broker(AUTHORIZER | options, num_partitions=1, kbroker_trash_keep_ms=3_600_000) as running:
        yield running


@pytest.fixture
def words(broker, bucket, cli, tmp_path, monkeypatch):
    """Give NAME to all that a user can name, and return what the words in the commands stand for."""
    monkeypatch.chdir(tmp_path)
    client = {"bootstrap.servers": broker.bootstrap_servers, "client.id": NAME, "log_level": 0}
    with ExitStack() as stack:
        stack.enter_context(FailedJobs(broker, "jobs")).fail(NAME, key=NAME, headers={NAME: NAME})
        for group in (f"{NAME}-idle", f"{NAME}-pipe", f"{NAME}-terminal", NAME):
            member = Consumer(client | {"group.id": group, "group.instance.id": NAME})
            stack.callback(member.close)
            member.commit(
                offsets=[TopicPartition(each, 0, 0) for each in ("jobs", "dlq.jobs")], asynchronous=False
            )
        member.subscribe(["jobs"])
        eventually(lambda: (member.poll(0.05), member.assignment())[1])
        producer = Producer(client | {"transactional.id": NAME, "transaction.timeout.ms": 900_000})
        producer.init_transactions(LIMIT_S)
        producer.begin_transaction()
        producer.produce("jobs", b"open")
        producer.flush(LIMIT_S)
        stack.callback(producer.abort_transaction, LIMIT_S)
        registry = stack.enter_context(SchemaRegistry(broker.bootstrap_servers))
        monkeypatch.setenv("KBROKER_SCHEMA_REGISTRY", registry.url)
        monkeypatch.setenv("PASSWORD", "a word")

        def write(name):
            content = {
                "prefixes": ["x"],
                "users": [{"name": name, "password_env": "PASSWORD"}],
                "acls": [
                    {
                        "principal": f"User:{name}",
                        "operations": "all",
                        "group": name,
                        "transactional_id": name,
                    }
                ],
                "quotas": [
                    {"entity": {kind: name}, "limits": {"request_percentage": 99}}
                    for kind in ("user", "client-id")
                ],
                "groups": [
                    {"name": name, "configs": {"share.auto.offset.reset": "earliest"}},
                ],
                "schemas": [{"subject": SUBJECT, "schema": json.dumps({"type": "long", "doc": name})}],
            }
            (tmp_path / "kafka.yaml").write_text(json.dumps(content))

        write(NAME)
        cli("apply", "kafka.yaml")
        write(f"{NAME}-new")
        cli("certs", "authority", "--dir", "certs")
        cli("backup", "now")
        target = stack.enter_context(Broker()).bootstrap_servers
        yield {
            "NAME": NAME,
            "SUBJECT": SUBJECT,
            "BUCKET": bucket,
            "SOURCE": broker.bootstrap_servers,
            "TARGET": target,
        }


def listing_commands(command=main, path=()):
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from listing_commands(command.get_command(context, name), (*path, name))
    elif hasattr(command.callback, "tables"):
        yield " ".join(path)


@pytest.mark.slow
def test_each_command_with_a_table_is_among_those_that_are_run():
    lines = [line.removeprefix("* ") for line in COMMANDS.splitlines()]

    assert NOT_RUN == {
        each for each in listing_commands() if not any(line.startswith(each) for line in lines)
    }


@pytest.mark.slow
def test_no_command_prints_the_control_characters_of_a_name(broker, cli, words, capsys, monkeypatch):
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setenv("COLUMNS", "1000")
    printed = []
    for is_terminal in (False, True):
        words["FORM"] = "terminal" if is_terminal else "pipe"
        monkeypatch.setattr(
            click.testing._NamedTextIOWrapper,
            "isatty",
            lambda self, on=is_terminal: on and "out" in self.name,
            raising=False,
        )
        for line in COMMANDS.splitlines():
            arguments = [
                re.sub("|".join(words), lambda found: words[found[0]], each)
                for each in shlex.split(line.removeprefix("* "))
            ]
            done = cli(*arguments, code=None)
            assert done.code in (0, 1), done.err
            printed.append((line, done.out + done.err))
    for line in KAFKA_TOOLS.splitlines():
        tool, *arguments = line.removeprefix("* ").split()
        assert 0 == kafka_tools.main([tool, "--bootstrap-server", broker.bootstrap_servers, *arguments])
        printed.append((line, "".join(capsys.readouterr())))

    assert [] == [(line, text) for line, text in printed if RAW.search(text)]
    assert [] == [(line, text) for line, text in printed if line.startswith("*") and ESCAPED not in text]


@pytest.mark.parametrize(
    "value",
    [NAME, [NAME], (1, [NAME]), {NAME: NAME}, {NAME}, ValueError(NAME)],
    ids=lambda each: type(each).__name__,
)
@pytest.mark.parametrize("is_terminal", [False, True])
def test_every_kind_of_cell_is_escaped(value, is_terminal, capsys, monkeypatch):
    monkeypatch.setattr(output, "on_terminal", lambda: is_terminal)
    converted = output.Format(in_pipe=lambda each: [each], on_terminal=lambda each, _: (each,))
    table = output.Table("", output.Column("a", "a", ""), output.Column("a", "b", "", converted))
    monkeypatch.setenv("COLUMNS", "1000")

    output.show(table, [{"a": value}])

    text = capsys.readouterr().out
    assert (None, True) == (RAW.search(text), "FORGED" in text)

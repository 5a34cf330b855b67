"""The command line, the console and `kbroker apply` give the same warning for the same change."""

import asyncio
import html
import itertools
import json
import re
import shlex
from typing import NamedTuple

import pytest

from kbroker.cli.terminal import questions
from kbroker.client.admin import groups, topics_and_configs
from kbroker.client.errors import Disconnected
from kbroker.client.preview import consequences
from kbroker.errors import ErrorCode, KafkaError
from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER
from tests.support.console import Visitor, commit, console

pytestmark = pytest.mark.slow

ACCEPTS, DEAD_LETTER_TOPIC = "errors.deadletterqueue.group.enable", "errors.deadletterqueue.topic.name"
CONSENT, TIERED = "remote.log.delete.on.disable", "remote.storage.enable"
COPY = {"kbroker.mirror.source": "following source-cluster source-topic"}
WITH_LETTERS = {DEAD_LETTER_TOPIC: "dlq.a"}

_numbers = itertools.count(1)


class Case(NamedTuple):
    """A change of one config, where the value None unsets it. Without a config, a partition is added."""

    kind: str
    before: dict[str, str]
    config: str | None
    value: str | None
    expected: str | None
    is_loss: bool = False


CASES = {
    "records are deleted": Case("topic", {}, "retention.ms", "3600000", "will be deleted", is_loss=True),
    "backup ends": Case("topic", {}, "remote.log.copy.disable", "true", "none of its records"),
    "copy grows": Case("topic", COPY, None, None, "promotion will be refused"),
    "mirrored config": Case("topic", COPY, "retention.ms", "-1", "mirror will replace retention.ms=-1"),
    "compacted topic grows": Case("topic", {"cleanup.policy": "compact,delete"}, None, None, "is compacted"),
    "dead letters disabled": Case("topic", {ACCEPTS: "true"}, ACCEPTS, "false", "no longer accept"),
    "dead letters unset": Case("topic", {ACCEPTS: "true"}, ACCEPTS, None, "no longer accept"),
    "tiered with old consent": Case("topic", {CONSENT: "true"}, TIERED, "true", f"{CONSENT}=false -b "),
    "mistyped dead-letter topic": Case("group", {}, DEAD_LETTER_TOPIC, "dlq.typo", "may stall"),
    "ordinary topic for dead letters": Case("group", {}, DEAD_LETTER_TOPIC, "dlq.plain", "may stall"),
    "other dead-letter topic": Case("group", WITH_LETTERS, DEAD_LETTER_TOPIC, "dlq.b", "recorded in dlq.a"),
    "no dead-letter topic": Case(
        "group", WITH_LETTERS, DEAD_LETTER_TOPIC, None, "still exists", is_loss=True
    ),
    "ordinary topic grows": Case("topic", {}, None, None, None),
    "local config of a copy": Case("topic", COPY, "min.insync.replicas", "1", None),
    "tiered without consent": Case("topic", {}, TIERED, "true", None),
    "valid dead-letter topic": Case("group", {}, DEAD_LETTER_TOPIC, "dlq.a", None),
    "corrected dead-letter topic": Case(
        "group", {DEAD_LETTER_TOPIC: "dlq.typo"}, DEAD_LETTER_TOPIC, "dlq.a", None
    ),
    "same dead-letter topic": Case("group", WITH_LETTERS, DEAD_LETTER_TOPIC, "dlq.a", None),
    "never had a dead-letter topic": Case("group", {}, DEAD_LETTER_TOPIC, None, None),
}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    options = AUTHORIZER | {"super.users": "User:ANONYMOUS", "kbroker.audit.log": "off"}
    with Broker(options, kbroker_bucket_url=f"file://{tmp_path_factory.mktemp('bucket')}/backup") as running:
        running.create_topic("dlq.plain")
        for name in ("dlq.a", "dlq.b"):
            running.create_topic(name, 1, {ACCEPTS: "true"})
        yield running


@pytest.fixture(scope="module")
def visitor(broker):
    with console(broker.bootstrap_servers) as running:
        yield Visitor.with_link(running.link)


@pytest.fixture
def create(broker, cli):
    """Create the topic or group of a case, and return its name."""

    def create(case):
        name = f"changed-{next(_numbers)}.x"
        if case.kind == "topic":
            broker.create_topic(name, 1, case.before)
            if case.is_loss:
                broker.produce(name, "a")
        else:
            for config, value in case.before.items():
                cli("config", "set", "group", name, f"{config}={value}")
            if case.is_loss:
                commit(broker.bootstrap_servers, name, "dlq.plain", 0)
        return name

    return create


def warnings_in(done):
    return re.findall(r"^warning: (.*)", done.err, re.MULTILINE)


def config_set(case, name):
    change = ["--unset", case.config] if case.value is None else [f"{case.config}={case.value}"]
    return "config", "set", case.kind, name, *change


def topic_alter(case, name):
    change = ["--unset", case.config] if case.value is None else ["--config", f"{case.config}={case.value}"]
    return "topic", "alter", name, *(change if case.config else ["--partitions", 2])


def in_console(visitor, case, name):
    if case.config is None:
        page = visitor.submit(f"/topics/{name}/add-partitions", partitions=2)
    else:
        change = {"unset": 1} if case.value is None else {"value": case.value}
        page = visitor.submit(f"/topics/{name}/configure", config=case.config, **change)
    assert 200 == page.status, page.text
    return [html.unescape(each) for each in re.findall(r'"note warn">(.*?)</p>', page.body.decode())]


def file_for(case, name, folder):
    configs = case.before | {case.config: case.value}
    entry = {
        "name": name,
        "configs": {key: text for key, text in configs.items() if text and key not in COPY},
    }
    if case.config is None:
        entry["partitions"] = 2
    file = folder / "kafka.yaml"
    file.write_text(json.dumps({"prefixes": [name[:-1]], f"{case.kind}s": [entry], "acls": [], "users": []}))
    return file


def comparable(messages, name):
    """Remove the name, and the capital letter and full stop that the console adds."""
    return [each.replace(name, "NAME").lower().removesuffix(".") for each in messages]


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_every_tool_gives_the_same_warning(broker, cli, visitor, create, tmp_path, case):
    name, there = create(case), ("-b", broker.bootstrap_servers)
    apply = "apply", file_for(case, name, tmp_path), "--prune", *there

    plan = cli(*apply, "--dry-run", "-o", "json").json

    messages = plan["losses" if case.is_loss else "warnings"]
    assert [] == plan["warnings" if case.is_loss else "losses"]
    assert [True] * bool(case.expected) == [str(case.expected) in each for each in messages], messages
    expected = comparable(messages, name)
    if case.kind == "topic":
        assert expected == comparable(in_console(visitor, case, name), name)
    assert case.is_loss == ("--allow-delete" in cli(*apply, code=int(case.is_loss)).err)
    for command in [topic_alter] * (case.kind == "topic") + [config_set] * bool(case.config):
        name = create(case)
        assert expected == comparable(warnings_in(cli(*command(case, name), *there)), name)


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_a_command_asks_only_before_it_deletes_records_or_adds_partitions(cli, create, monkeypatch, case):
    command = (config_set if case.config else topic_alter)(case, create(case))
    asks = case.kind == "topic" and (case.is_loss or case.config is None)
    monkeypatch.setattr(questions, "find_caller", lambda: questions.Caller.TYPED_WITH_PIPE)

    done = cli(*command, code=int(asks))

    assert (asks, bool(case.expected)) == ("--yes" in done.err, bool(warnings_in(done)))


def test_a_topic_that_inherits_compaction_gets_the_warning(cli, tmp_path):
    case = CASES["ordinary topic grows"]
    with Broker(log_cleanup_policy="compact") as compacting:
        name, there = compacting.create_topic("shop.x", 1), ("-b", compacting.bootstrap_servers)

        assert "is compacted" in cli("apply", file_for(case, name, tmp_path), "--dry-run", *there).err
        assert "is compacted" in cli(*topic_alter(case, name), *there).err


def test_the_command_that_the_console_proposes_removes_the_consent(cli, visitor, create):
    name = create(case := CASES["tiered with old consent"])
    [warning] = in_console(visitor, case, name)

    cli(*shlex.split(warning.split("`")[1])[1:])

    assert [] == in_console(visitor, case, name)


def test_a_change_that_the_broker_refuses_gets_no_warning(cli, create):
    name = create(case := CASES["dead letters disabled"])

    assert [] == warnings_in(cli(*config_set(case._replace(value="maybe"), name), code=1))


@pytest.mark.parametrize(
    "error",
    [KafkaError(ErrorCode.GROUP_AUTHORIZATION_FAILED), Disconnected("closed"), None],
    ids=["denied", "disconnected", "no response"],
)
@pytest.mark.parametrize(("topic", "possible_losses"), [("dlq.b", 0), ("", 1)])
def test_a_failed_lookup_neither_blocks_a_change_nor_hides_a_loss(
    cli, create, monkeypatch, error, topic, possible_losses
):
    async def fail(*_):
        if error is None:
            await asyncio.Event().wait()
        raise error

    name = create(CASES["other dead-letter topic"])
    with monkeypatch.context() as failing:
        failing.setattr(consequences, "GROUP_LOOKUP_SECONDS", 0.01)
        failing.setattr(topics_and_configs, "describe_configs", fail)
        failing.setattr(groups, "describe_group", fail)

        done = cli("config", "set", "group", name, f"{DEAD_LETTER_TOPIC}={topic}")

    assert [True] * possible_losses == ["may still exist" in each for each in warnings_in(done)]
    assert topic == cli("config", "get", "group", name, DEAD_LETTER_TOPIC).out.strip()


def test_apply_waits_to_learn_that_a_group_does_not_exist(cli, create, monkeypatch, tmp_path):
    name = create(case := CASES["no dead-letter topic"]._replace(is_loss=False))
    monkeypatch.setattr(consequences, "GROUP_LOOKUP_SECONDS", 0)

    assert [] == warnings_in(cli("apply", file_for(case, name, tmp_path), "--prune"))

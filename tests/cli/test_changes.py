"""`kbroker changes`. A stock client makes the changes, and a real shell reads the printed commands."""

import itertools
import re
import subprocess
from unittest.mock import AsyncMock

import pytest
from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource

from kbroker.cli import common
from kbroker.cli.terminal import output
from kbroker.client.change_list import entries
from kbroker.protocol.messages.changes import DescribeChangesResponse
from kbroker.protocol.messages.security import DeleteAclsFilter, DeleteAclsRequest
from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, PASSWORD, allow, creating, deny, listed
from tests.support.clients import require
from tests.support.peers import free_ports
from tests.support.raw_client import RawClient, address_of, error_codes
from tests.support.raw_groups import commit, join
from tests.support.trashing import OPTIONS, contents, filled, overrides
from tests.support.waiting import LIMIT_S, eventually

ODD = "-a b'\"$(exit)`x`!*\\\x1b[2J\u202e\n;é"
_numbers = itertools.count()


@pytest.fixture(scope="module")
def addresses():
    """The addresses of the listener without a login, and of the one with a login."""
    return [f"127.0.0.1:{port}" for port in free_ports(2)]


@pytest.fixture(scope="module")
def broker(addresses):
    options = {
        "listeners": "PLAINTEXT://{},SASL_PLAINTEXT://{}".format(*addresses),
        "sasl.enabled.mechanisms": "PLAIN",
        "kbroker.sasl.users": f"anne={PASSWORD}",
        "super.users": "User:ANONYMOUS",
        "kbroker.audit.log": "off",
    }
    with Broker(AUTHORIZER | OPTIONS | options) as running:
        yield running


@pytest.fixture(scope="module")
def admin(broker):
    return AdminClient({"bootstrap.servers": broker.bootstrap_servers, "client.id": "ops", "log_level": 0})


@pytest.fixture
def raw(broker):
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        yield client


@pytest.fixture
def name():
    return f"changed-{next(_numbers)}"


def done(futures):
    for each in futures.values():
        each.result(LIMIT_S)


def replace_configs(admin, kind, name, configs):
    with pytest.warns(DeprecationWarning, match="alter_configs"):
        done(admin.alter_configs([ConfigResource(kind, name, configs)]))


def changes(cli, *options):
    return cli("changes", *options, "-o", "json").json["changes"]


def newest(cli, action, *options):
    """Return the newest selected change, once it has this action. Some changes are recorded after their response."""
    return eventually(
        lambda: changes(cli, *options), such_that=lambda rows: rows and rows[0]["action"] == action
    )[0]


def paste(cli, text, shell="bash"):
    """Let a shell split the commands into arguments, and run them."""
    script = f"kbroker() {{ printf '%s\\0' \"$@\"; printf '\\1'; }}\n{text}"
    split = subprocess.run(
        [require(shell, f"apt-get install {shell}"), "-ec", script], capture_output=True, check=True
    )
    lines = split.stdout.decode().split("\1")[:-1]
    assert lines
    for line in lines:
        cli(*line.split("\0")[:-1])


def revert(cli, change, shell="bash"):
    printed = cli("changes", change["number"], "--commands")
    assert change["revert"] == printed.out.splitlines()
    paste(cli, printed.out, shell)
    return printed.err


def offsets(broker, group):
    return {partition: offset for (_, partition), offset in broker.committed_offsets(group).items()}


def stopped_group(raw, group, topic, committed):
    member = join(raw, group)
    assert 0 == commit(raw, group, {(topic, at): offset for at, offset in committed.items()}, member)
    assert 0 == member.leave()


def test_a_change_is_listed_with_its_author_and_values_and_is_reverted(cli, broker, admin, name):
    broker.create_topic(name, 1, {"retention.ms": "7776000000", "cleanup.policy": "compact,delete"})
    before = overrides(broker, name)
    replace_configs(admin, "topic", name, {"retention.ms": "604800000", "segment.ms": "3600000"})

    shown = cli("changes", "--topic", name, "--since", "7d")

    [altered, created] = shown.rows
    assert ["User:ANONYMOUS", "127.0.0.1", "ops", "alter", "topic", name] == altered[2:8]
    assert [
        "cleanup.policy: compact,delete -> (not set)",
        "retention.ms: 7776000000 (90 d) -> 604800000 (7 d)",
        "segment.ms: (not set) -> 3600000 (1 h)",
    ] == sorted(altered[8].split("; "))
    assert created[8].startswith("partitions: 1; replication-factor: 1; ")
    assert re.match(r"the list is complete since 20\S+Z\n", shown.err)
    [hint] = re.findall("run: (kbroker changes NUMBER .*)", shown.err)
    paste(cli, cli(*hint.replace("NUMBER", altered[0]).split()[1:]).out)
    assert before == overrides(broker, name)


def test_several_changes_of_one_value_end_at_the_value_before_the_first(cli, broker, name):
    broker.create_topic(name, 1, {"segment.ms": "1000001"})
    for assignment in "segment.ms=1000002", "segment.ms=1000003", "flush.ms=5":
        cli("config", "set", "topic", name, assignment)
    _, second, first, _ = changes(cli, "--topic", name)

    alone = cli("changes", first["number"], "--until", second["time"], "--commands")
    both = cli("changes", first["number"], second["number"], "--commands")

    assert f"note: change {second['number']} has changed this again" in alone.err
    assert ([], 1) == (second["notes"], len(first["notes"]))
    assert "note" not in both.err
    paste(cli, both.out)
    assert {"segment.ms": "1000001", "flush.ms": "5"} == overrides(broker, name)


@pytest.mark.parametrize("shell", ["bash", "zsh"])
def test_a_name_that_a_shell_would_act_on_stays_text(cli, broker, raw, name, shell):
    filled(broker, name, (5, 5))
    group = f"{ODD}{name}"
    cli("config", "set", "group", "--", group, "share.auto.offset.reset=earliest")
    revert(cli, newest(cli, "alter", "--group", group), shell)
    assert "latest\n" == cli("config", "get", "group", "--", group, "share.auto.offset.reset").out

    stopped_group(raw, group, name, {0: 3})
    assert 0 == commit(raw, group, {(name, 0): 1})
    printed = revert(cli, newest(cli, "reset-offsets", "--group", group), shell)

    assert {0: 3} == offsets(broker, group)
    assert "\x1b" not in printed + cli("changes", "--group", group).out


@pytest.mark.parametrize("node", ["", "0"])
def test_a_broker_config_is_reverted(cli, node):
    cli("config", "set", "broker", node, "log.retention.ms=90d")
    cli("config", "set", "broker", node, "log.retention.ms=70d", "log.roll.ms=1h")

    change = newest(cli, "alter", "--broker", 0)
    revert(cli, change)

    found = cli("config", "get", "broker", node, "-o", "json").json
    cli("config", "set", "broker", node, "--unset", "log.retention.ms")
    assert (node or "(all)") == change["resource"]
    assert {None} == {each["partition"] for each in change["values"]}
    assert ("7776000000", False) == (found["log.retention.ms"]["value"], "log.roll.ms" in found)


def delete_acls(raw, *acls):
    fields = [field.name for field in DeleteAclsFilter.FIELDS]
    request = DeleteAclsRequest(
        filters=[DeleteAclsFilter(**dict(zip(fields, acl, strict=True))) for acl in acls]
    )
    assert not any(error_codes(raw.ask(request, 3)))


def test_exactly_the_created_and_the_deleted_acls_are_reverted(cli, raw, name):
    others = [
        allow("WRITE", "TOPIC", name, prefixed=True),
        allow("READ", "TOPIC", name, host="10.0.0.1", prefixed=True),
    ]
    own = [
        allow("READ", "TOPIC", name, prefixed=True),
        allow("DESCRIBE_CONFIGS", "TOPIC", name, prefixed=True),
        deny("ALL", "TOPIC", name, user="CN=a b,O='x'", host="10.0.0.0/8", prefixed=True),
    ]
    raw.ask(creating(*others), 3)
    before = listed(raw)
    raw.ask(creating(*own), 3)
    created = newest(cli, "create", "--topic", f"{name}.x")
    delete_acls(raw, *own)
    deleted = newest(cli, "delete", "--user", "anne")

    revert(cli, deleted)
    assert before | set(own) == listed(raw)
    assert "has changed this again" in revert(cli, created)
    assert before == listed(raw)
    assert [False, True] == ["deny" in each for each in created["revert"]]
    assert [True, False] == ["deny" in each for each in deleted["revert"]]


@pytest.mark.parametrize(
    "acl",
    [
        allow("WRITE", "GROUP", "g"),
        allow("READ", "GROUP", "g*"),
        allow("READ", "TOPIC", "a b"),
        allow("READ", "TOPIC", "*", prefixed=True),
        allow("READ", "TOPIC", "t", host="example.com"),
    ],
)
def test_an_acl_that_the_command_line_refuses_gets_a_note_and_no_command(cli, raw, acl):
    before = listed(raw)
    raw.ask(creating(acl), 3)

    revert(cli, newest(cli, "create", "--user", "anne"))

    assert before == listed(raw)
    failed = cli("changes", newest(cli, "delete", "--user", "anne")["number"], "--commands", code=1)
    assert ("", True) == (failed.out, f"add the {acl.in_a_line()} with kafka-acls.sh" in failed.err)


def test_an_acl_on_the_cluster_is_shown_and_reverted(cli, raw):
    before = listed(raw)
    raw.ask(creating(allow("IDEMPOTENT_WRITE", "CLUSTER", user="eve")), 3)

    [row] = cli("changes", "--user", "eve", "-n", 1).rows
    paste(cli, cli("changes", row[0], "--commands").out)

    assert "ALLOW User:eve from * IDEMPOTENT_WRITE on LITERAL CLUSTER kafka-cluster" == row[8]
    assert before == listed(raw)


@pytest.mark.parametrize("principal", ["User: eve", "User:e\x1bve", "Group:eve"])
def test_an_acl_of_a_principal_that_cannot_be_typed_gets_no_command(cli, raw, name, principal):
    acl = allow("READ", "GROUP", name)._replace(principal=principal)
    raw.ask(creating(acl), 3)

    change = newest(cli, "create", "--group", name)

    assert ([], [True]) == (change["revert"], [note.startswith("remove the ACL") for note in change["notes"]])


def test_a_cluster_with_an_old_broker_does_not_call_its_list_complete(cli, monkeypatch):
    response = DescribeChangesResponse(old_brokers=[2])
    monkeypatch.setattr(entries, "describe_changes", AsyncMock(return_value=response))

    said, [warning] = cli("changes").err, cli("changes", "-o", "json").json["warnings"]

    assert f"no change matches\nwarning: {warning}\n" == said
    assert warning.startswith("the list may be incomplete")


def test_a_quota_is_reverted(cli, name):
    entity = "--user", f"{name} $x", "--default-client-id"
    cli("quota", "set", *entity, "producer_byte_rate=1MiB", "request_percentage=12.125")
    before = cli("quota", "list", *entity).rows
    cli("quota", "set", *entity, "producer_byte_rate=5", "request_percentage=1", "consumer_byte_rate=7")

    revert(cli, newest(cli, "alter", "--user", entity[1]))

    assert before == cli("quota", "list", *entity).rows


def test_a_reset_is_reverted_with_one_command_for_all_old_offsets(cli, broker, admin, raw, name):
    filled(broker, name, (5, 5, 5))
    stopped_group(raw, name, name, {0: 4, 1: 2})
    moved = [TopicPartition(name, partition, 1) for partition in range(3)]
    done(admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(name, moved)]))

    change = newest(cli, "reset-offsets", "--group", name)
    revert(cli, change)

    assert {0: 4, 1: 2} == offsets(broker, name)
    assert f"--offsets {name}:0=4,1=2 --execute" in change["revert"][0]
    assert {
        "kind": "offset",
        "name": name,
        "partition": 2,
        "old": None,
        "new": "1",
        "hidden": False,
    } in change["values"]
    revert(cli, newest(cli, "delete-offsets", "--group", name))
    assert {0: 4, 1: 2, 2: 1} == offsets(broker, name)


def test_with_a_topic_only_the_offsets_in_that_topic_are_reverted(cli, broker, admin, raw, name):
    other = f"{name}-other"
    for topic in name, other:
        filled(broker, topic, (5,))
    member = join(raw, name)
    assert (0, 0) == (commit(raw, name, {(name, 0): 4, (other, 0): 3}, member), member.leave())
    moved = [TopicPartition(topic, 0, 1) for topic in (name, other)]
    done(admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(name, moved)]))
    change = newest(cli, "reset-offsets", "--topic", name)

    printed = cli("changes", change["number"], "--topic", name, "--commands")
    paste(cli, printed.out)

    assert {(name, 0): 4, (other, 0): 1} == broker.committed_offsets(name)
    assert (change["revert"], 2) == (printed.out.splitlines(), len(change["values"]))
    assert f"To revert those in {other} too, select the change without a topic" in printed.err
    paste(cli, cli("changes", change["number"], "--commands").out)
    assert {(name, 0): 4, (other, 0): 3} == broker.committed_offsets(name)

    done(admin.delete_consumer_groups([name]))
    deletion = newest(cli, "delete", "--topic", name)
    assert [f"this brings back the whole group, including its offsets in {other}"] == deletion["notes"]


def test_each_deletion_of_a_group_points_to_its_own_entry_or_to_its_offsets(cli, broker, admin, name):
    filled(broker, name)
    for count, offset in enumerate([1, 2], 1):
        broker.commit_offsets(name, name, {0: offset})
        done(admin.delete_consumer_groups([name]))
        eventually(
            lambda: [row["action"] for row in changes(cli, "--group", name)].count("delete"), equals=count
        )
    second, first = (row for row in changes(cli, "--group", name) if row["action"] == "delete")

    revert(cli, first)
    assert ({0: 1}, True) == (offsets(broker, name), "trash restore" in first["revert"][0])

    cli("trash", "purge", "--group", name, "--yes")
    [second] = changes(cli, second["number"])
    revert(cli, second)
    assert ({0: 2}, True) == (offsets(broker, name), "reset-offsets" in second["revert"][0])


def test_a_deleted_topic_points_to_the_trash_until_it_is_purged(cli, broker, admin, name):
    before = filled(broker, name)
    cli("config", "set", "topic", name, "flush.ms=5")
    done(admin.delete_topics([name]))
    deletion, altered, _ = changes(cli, "--topic", name)

    assert [f"the topic {name} was deleted later, by change {deletion['number']}"] == altered["notes"]
    assert "note" not in revert(cli, deletion)
    assert before == contents(broker, name)
    assert "was restored later" in changes(cli, deletion["number"])[0]["notes"][0]

    cli("trash", "purge", name, "--yes")
    assert (
        "the trash does not have this topic" in cli("changes", deletion["number"], "--commands", code=1).err
    )


def test_deleted_records_come_back_in_a_copy_until_they_are_purged(cli, broker, admin, name):
    before = filled(broker, name)
    done(admin.delete_records([TopicPartition(name, 0, 2)]))
    change = newest(cli, "delete-records", "--topic", name)

    assert "the records come back, in a copy" in revert(cli, change)
    assert before == contents(broker, f"{name}-restored")

    cli("trash", "purge", name, "--yes")
    assert (
        "the trash does not have these records" in cli("changes", change["number"], "--commands", code=1).err
    )


def test_the_options_select_changes_and_the_extent_of_the_list_is_stated(cli, broker, name):
    for topic in name, f"{name}-other":
        broker.create_topic(topic)
    cli("topic", "alter", name, "-p", 2, "--yes")
    grown, created = changes(cli, "--topic", name)

    assert [grown] == changes(cli, "--topic", name, "--since", grown["time"])
    assert [created] == changes(cli, "--topic", name, "--until", grown["time"], "--by", "ANONYMOUS")
    assert [] == changes(cli, "--by", "nobody") == changes(cli, "--until", "@0")
    limited = cli("changes", "--topic", name, "-n", 1)
    assert (1, True) == (len(limited.rows), "older changes match too" in limited.err)
    assert cli("changes", "-n", 1, "-o", "json").json["has_more"]
    assert cli("changes", "--topic", "never").err.startswith("no change matches\nthe list is complete since")
    assert "no command reverts change" in cli("changes", "--topic", name, "--commands").err
    assert "there is no change 999999" in cli("changes", 999_999, code=1).err
    assert "not a valid time" in cli("changes", "--since", "soon", code=2).err
    assert "Swap the two times" in cli("changes", "--since", "1h", "--until", "2h", code=1).err


def test_a_terminal_shortens_a_large_change_unless_it_is_selected_by_number(cli, broker, name, monkeypatch):
    broker.create_topic(name, 10)
    cli("group", "reset-offsets", name, "--topic", name, "--to", 0, "--execute")
    number = newest(cli, "reset-offsets", "--group", name)["number"]
    assert 10 == cli("changes", "--group", name).out.count("->")
    for module in output, common:
        monkeypatch.setattr(module, "on_terminal", lambda: True)
    monkeypatch.setenv("COLUMNS", "1000")

    shortened = cli("changes", "--group", name).out

    assert (6, True) == (shortened.count("->"), "; 4 more" in shortened)
    assert 10 == cli("changes", number).out.count("->")


def test_the_grant_that_a_denial_proposes_opens_the_list(cli, addresses, monkeypatch):
    monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
    anne = "changes", "-n", 1, "-b", addresses[1], "--sasl-user", "anne", "--sasl-mechanism", "PLAIN"

    [grant] = re.findall("kbroker (acl allow .*?) -b ", cli(*anne, code=1).err)
    cli(*grant.split())

    assert "acl" == cli(*anne).rows[0][6]

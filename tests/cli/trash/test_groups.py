"""`kbroker trash` for deleted groups, and the group offsets that a topic's restore reads."""

import re
import shlex

import pytest

from kbroker.client.admin import groups
from kbroker.client.connection import Connection
from kbroker.client.errors import Disconnected
from kbroker.client.trash import offsets as saved
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.producers import InitProducerIdRequest
from kbroker.protocol.messages.trash_offsets import (
    DescribeSavedOffsetsRequest,
    DescribeSavedOffsetsResponse,
    PurgeDeletedGroupsRequest,
)
from tests.compat import transaction_requests
from tests.support import raw_groups, raw_share
from tests.support.acls import AUTHORIZER, deny, set_acls
from tests.support.inside import Broker
from tests.support.raw_client import RawClient, address_of, error_codes
from tests.support.routing import find, until_coordinated
from tests.support.trashing import OPTIONS, commands_in, filled, with_client
from tests.support.waiting import eventually

OFFSETS = {("t", 0): 2, ("t", 1): 1, ("u", 0): 3}


@pytest.fixture
def broker():
    """A broker at which the group g has read the topics t and u."""
    options = OPTIONS | AUTHORIZER | {"allow.everyone.if.no.acl.found": "true", "kbroker.audit.log": "off"}
    with Broker(options) as running:
        filled(running, "t")
        filled(running, "u", (3,))
        commit(running, OFFSETS)
        yield running


@pytest.fixture
def raw(broker):
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        yield client


def commit(broker, offsets, group="g"):
    notes = dict.fromkeys(offsets, "note")
    with_client(broker, lambda cluster: groups.commit(cluster, group, offsets, metadata=notes))


def committed(broker, group="g"):
    found = with_client(broker, lambda cluster: groups.committed(cluster, group))
    return {tp: each.offset for tp, each in found.items()}


def listed(cli):
    rows = cli("trash", "list", "-o", "json").json
    return [(each["topic"], each["offsets"]) for each in rows if each["kind"] == "group"]


def forbid(raw, *rights):
    set_acls(raw, *(deny(*each, user="ANONYMOUS") for each in rights))


def test_the_command_that_a_deletion_shows_restores_the_groups(cli, broker):
    commit(broker, {("u", 0): 1}, "-other group")
    commit(broker, {("u", 0): 1}, "empty")
    cli("group", "delete-offsets", "empty", "-t", "u", "--yes")

    done = cli("group", "delete", "--yes", "--", "g", "empty", "-other group")

    assert [("-other group", 1), ("g", 3)] == sorted(listed(cli))
    [undo] = [line for line in done.err.splitlines() if line.startswith("to undo this, run: kbroker ")]
    restored = cli(*shlex.split(undo)[5:])
    assert "restored group g with 3 offsets\nrestored group -other group with 1 offset\n" == restored.out
    assert OFFSETS == committed(broker)
    assert {"note"} == {
        each.metadata for each in with_client(broker, lambda at: groups.committed(at, "g")).values()
    }
    cli("trash", "restore", "--group", "g")


def test_a_deletion_shows_no_command_without_a_trash(cli):
    cli("config", "set", "broker", "", "kbroker.trash.keep.ms=0")

    assert "undo" not in cli("group", "delete", "g", "--yes").err
    assert "the trash has no deleted group g" in cli("trash", "restore", "--group", "g", code=1).err


def test_a_deletion_succeeds_although_the_trash_cannot_be_read(cli, broker, monkeypatch):
    ask = Connection.ask

    async def failing(connection, request, **options):
        if isinstance(request, DescribeSavedOffsetsRequest):
            return DescribeSavedOffsetsResponse(error_code=ErrorCode.UNKNOWN_SERVER_ERROR)
        return await ask(connection, request, **options)

    monkeypatch.setattr(Connection, "ask", failing)

    assert "undo" not in cli("group", "delete", "g", "--yes").err


def test_the_offsets_of_a_group_that_exists_again_are_overwritten_only_on_request(cli, broker):
    cli("group", "delete", "g", "--yes")
    commit(broker, {("t", 0): 3, ("t", 1): 1})

    refused = cli("trash", "restore", "--group", "g", code=1)

    assert "has other offsets: 3 in t-0. Nothing was changed" in " ".join(refused.err.split())
    assert {("t", 0): 3, ("t", 1): 1} == committed(broker)
    assert "replaced these offsets of g: 3 in t-0" in cli("trash", "restore", "--group", "g", "--replace").out
    assert OFFSETS == committed(broker)


def test_a_group_with_members_and_a_share_group_of_the_same_name_are_left_alone(cli, broker, raw):
    commit(broker, OFFSETS, "jobs")
    commit(broker, OFFSETS, "free")
    cli("group", "delete", "g", "jobs", "free", "--yes")
    raw_groups.join(raw, "g")
    assert not any(
        error_codes(until_coordinated(lambda: raw.ask(raw_share.alter_offsets_request("jobs", "t", 0), 0)))
    )

    done = cli("trash", "restore", "--group", "g", "jobs", "free", "--replace", code=1)

    assert "Stop its consumers first" in done.err
    assert "a share group has taken the name jobs" in done.err
    assert ({}, {("t", 0): 0}, OFFSETS) == tuple(committed(broker, each) for each in ("g", "jobs", "free"))


def test_offsets_are_not_committed_to_another_topic_of_the_same_name(cli, broker):
    filled(broker, "gone", (1,))
    commit(broker, {("gone", 0): 1})
    cli("group", "delete", "g", "--yes")
    cli("topic", "delete", "u", "gone", "--yes")
    cli("trash", "restore", "u")

    refused = cli("trash", "restore", "--group", "g", code=1)

    assert "no longer exist: 1 in gone-0" in " ".join(refused.err.split())
    assert {} == committed(broker)
    [group] = cli("trash", "restore", "--group", "g", "--allow-partial", "-o", "json").json["groups"]
    assert [("gone", 1), ("u", 3)] == [(each["topic"], each["offset"]) for each in group["missing"]]
    assert {("t", 0): 2, ("t", 1): 1} == committed(broker)
    [advice] = commands_in(refused.err)
    cli(*advice)
    assert OFFSETS == committed(broker)


def test_a_restore_of_no_offset_at_all_fails_even_if_it_may_be_partial(cli):
    cli("group", "delete", "g", "--yes")
    cli("topic", "delete", "t", "u", "--yes")

    cli("trash", "restore", "--group", "g", "--allow-partial", code=1)


def test_a_group_that_was_deleted_twice_needs_a_choice_unless_its_offsets_were_the_same(cli, broker):
    cli("group", "delete", "g", "--yes")
    cli("trash", "restore", "--group", "g")
    cli("group", "delete", "g", "--yes")
    cli("trash", "restore", "--group", "g")
    commit(broker, {("t", 0): 0})
    cli("group", "delete", "g", "--yes")

    newest, _, oldest = commands_in(cli("trash", "restore", "--group", "g", code=1).err)

    cli(*oldest)
    assert OFFSETS == committed(broker)
    assert "oldest first" in cli("trash", "purge", *newest[2:], "--yes", code=1).err
    cli("trash", "purge", *oldest[2:], "--yes")
    assert [("g", 3)] * 2 == listed(cli)


def test_a_purged_group_cannot_be_restored(cli, broker):
    commit(broker, OFFSETS, "h")
    cli("group", "delete", "g", "h", "--yes")

    assert "no deleted group typo" in cli("trash", "purge", "--group", "g", "typo", "--yes", code=1).err
    assert "purged the deleted group g\n" == cli("trash", "purge", "--group", "g", "--yes").out

    assert [("h", 3)] == listed(cli)
    cli("trash", "restore", "--group", "g", code=1)


@pytest.mark.parametrize("has_arrived", [False, True])
def test_a_purge_with_an_unknown_outcome_is_repeated(cli, monkeypatch, has_arrived):
    cli("group", "delete", "g", "--yes")
    ask, lost = Connection.ask, []

    async def losing(connection, request, **options):
        if isinstance(request, PurgeDeletedGroupsRequest) and not lost:
            lost.append(await ask(connection, request, **options) if has_arrived else None)
            raise Disconnected("lost")
        return await ask(connection, request, **options)

    monkeypatch.setattr(Connection, "ask", losing)

    cli("trash", "purge", "--group", "g", "--yes")

    assert (1, []) == (len(lost), listed(cli))


def test_a_deleted_group_expires(cli):
    cli("group", "delete", "g", "--yes")

    cli("config", "set", "broker", "", "kbroker.trash.keep.ms=1")

    eventually(lambda: listed(cli), equals=[])


def test_options_for_topics_are_refused_with_a_group(cli):
    assert "cannot be used with --group" in cli("trash", "restore", "--group", "g", "--as", "h", code=2).err


def test_the_acls_of_a_deleted_group_and_its_topics_apply(cli, broker, raw):
    cli("group", "delete", "g", "--yes")

    forbid(raw, ("DESCRIBE", "GROUP", "g"))
    assert [] == listed(cli)
    forbid(raw, ("DESCRIBE", "TOPIC", "u"))
    assert [("g", 2)] == listed(cli)
    refused = cli("trash", "restore", "--group", "g", code=1)
    assert "topics that you are not authorized to describe" in " ".join(refused.err.split())
    assert "u-0" not in refused.err


def test_a_topic_restore_refuses_if_acls_hide_a_group(cli, broker, raw):
    commit(broker, {("t", 0): 1}, "secret")
    topic_id = broker.call(lambda node: node.cluster.state.topics["t"].id)
    cli("topic", "delete", "t", "--yes")

    forbid(raw, ("DESCRIBE", "TOPIC", "t"))
    assert (
        {} == with_client(broker, lambda cluster: saved.saved_offsets(cluster, [topic_id]))[topic_id].groups
    )
    forbid(raw, ("DESCRIBE", "GROUP", "secret"))
    refused = cli("trash", "restore", "t", code=1)

    assert "groups that you may not describe" in " ".join(refused.err.split())
    assert "secret" not in refused.err
    cli("trash", "restore", "t", "--allow-partial")
    assert OFFSETS == committed(broker)


def test_an_offset_in_an_open_transaction_is_named_and_not_restored(cli, broker, raw):
    topic_id = broker.call(lambda node: node.cluster.state.topics["t"].id)
    find(raw, "id", key_type=1)
    given = until_coordinated(
        lambda: raw.ask(InitProducerIdRequest(transactional_id="id", transaction_timeout_ms=60_000), 4)
    )
    producer = transaction_requests.Producer("id", given.producer_id, given.producer_epoch)
    assert not any(error_codes(raw.ask(transaction_requests.add_offsets(producer, "g"), 3)))
    request = transaction_requests.commit_offset(producer, "g", "t", topic_id.bytes)
    request.topics[0].partitions[0].committed_offset = 3
    assert not any(error_codes(raw.ask(request, 3)))
    cli("topic", "delete", "t", "--yes")

    done = cli("trash", "restore", "t")

    assert "had sent 3 in partition 0" in done.out
    assert OFFSETS == committed(broker)


def test_a_topic_restore_waits_for_a_coordinator(cli, broker, monkeypatch):
    cli("topic", "delete", "t", "--yes")
    ask, asked = Connection.ask, []

    async def loading(connection, request, **options):
        response = await ask(connection, request, **options)
        if isinstance(request, DescribeSavedOffsetsRequest) and len(asked) < 2:
            asked.append(response.topics[0].accounted.pop())
        return response

    monkeypatch.setattr(Connection, "ask", loading)

    cli("trash", "restore", "t")

    assert 2 == len(asked)
    assert OFFSETS == committed(broker)


def test_the_command_that_a_second_deletion_shows_restores_that_deletion(cli, broker):
    cli("group", "delete", "g", "--yes")
    commit(broker, {("u", 0): 0}, "g")

    [undo] = re.findall("to undo this, run: kbroker (.*)", cli("group", "delete", "g", "--yes").err)

    cli(*shlex.split(undo))
    assert {("u", 0): 0} == committed(broker)

"""The filters and secrets of DescribeChanges, the notes' limits, and the old and new values in the audit log."""

import json

import pytest

from kbroker.cluster import features
from kbroker.cluster.changes.entries import Entry
from kbroker.config import ResourceType
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.changes import DescribeChangesRequest
from kbroker.protocol.messages.groups import DeleteGroupsRequest
from kbroker.protocol.records import build_batch, record
from kbroker.server import notes
from kbroker.server.handlers.changes import handle_describe_changes
from kbroker.server.handlers.configs import handle_incremental_alter_configs
from kbroker.server.handlers.delete_records import handle_delete_records
from kbroker.testing import Broker
from tests.support import raw_groups
from tests.support.acls import AUTHORIZER, allow, creating
from tests.support.changes import adding_user, cutting, forgetting, limiting, replacing, row, setting
from tests.support.in_memory_broker import InMemoryBroker
from tests.support.raw_client import RawClient, address_of, error_codes, produce_request
from tests.support.waiting import eventually

BROKER, HIDDEN = ResourceType.BROKER, "[hidden]"
PASSWORD = "listener.name.plaintext.ssl.key.password"
LONG_GROUP = "g" * 300


@pytest.fixture(scope="module")
def audit(tmp_path_factory):
    return tmp_path_factory.mktemp("audit") / "audit.jsonl"


@pytest.fixture(scope="module")
def client(audit):
    options = AUTHORIZER | {"super.users": "User:ANONYMOUS", "kbroker.audit.log": str(audit)}
    with Broker(options) as broker, RawClient(address_of(broker.bootstrap_servers)) as client:
        yield client


def do(client, request, version=None):
    assert not any(error_codes(client.ask(request, request.VALID[1] if version is None else version)))


def entries(client, **filters):
    return client.ask(DescribeChangesRequest(**filters), 0).entries


@pytest.fixture(scope="module")
def mixed(client):
    """Make changes of many resources, and return a function that lists the names of the matching ones."""
    for name in "orders", "orders-2":
        client.create(name, 2)
    do(
        client,
        creating(allow("READ", "TOPIC", "ord", prefixed=True), allow("READ", "TOPIC", "other", user="bob")),
    )
    do(client, creating(allow("READ", "GROUP", "*", user="*")))
    for request in limiting("anne", 1e9), limiting(None, 1e9), adding_user("anne", 1), adding_user("bob", 1):
        do(client, request)
    for name in "", "0":
        do(client, setting(name, {"log.retention.bytes": "123456789"}, BROKER))
    for group in "orders", LONG_GROUP:
        do(client, setting(group, {"consumer.session.timeout.ms": "50000"}, ResourceType.GROUP))
    assert 0 == raw_groups.commit(client, "billing", {("orders", 0): 1})
    do(client, forgetting("billing", "orders", 0))
    last = eventually(lambda: entries(client, group="billing", topic="orders"))[0].number
    first = entries(client, topic="orders")[-1].number
    return lambda **filters: [
        f"{each.resource_type} {each.resource_name[:14]}"
        for each in reversed(entries(client, **filters))
        if first <= each.number <= last
    ]


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({"topic": "orders"}, ["topic orders", "acl ord", "group billing"]),
        ({"topic": "orders-2"}, ["topic orders-2", "acl ord"]),
        ({"topic": "consumer.session.timeout.ms"}, []),
        ({"group": "orders"}, ["acl *", "group orders"]),
        ({"group": LONG_GROUP}, ["acl *", f"group {LONG_GROUP[:14]}"]),
        ({"user": "anne"}, ["acl ord", "acl *", "quota user=anne", "user anne"]),
        ({"user": "User:bob"}, ["acl other", "acl *", "user bob"]),
        ({"broker": 0}, ["broker ", "broker 0"]),
        ({"broker": 1}, ["broker "]),
        ({"topic": "orders", "user": "anne", "principal": "User:ANONYMOUS"}, ["acl ord"]),
        ({"principal": "User:anne"}, []),
    ],
)
def test_filters_select_the_entries_that_concern_a_resource(mixed, filters, expected):
    assert expected == mixed(**filters)


def test_the_limit_and_the_times_select_the_newest_matching_entries(client, mixed):
    matching = entries(client, user="anne")
    time_ms = matching[1].time_ms

    limited = [client.ask(DescribeChangesRequest(user="anne", limit=each), 0) for each in (3, 4)]

    assert [(matching[:3], True), (matching, False)] == [(each.entries, each.has_more) for each in limited]
    assert [("user", "anne")] == [(each.entity_type, each.entity_name) for each in matching[1].entity]
    assert matching[1] in entries(client, since_ms=time_ms, until_ms=time_ms + 1)
    assert matching[1] not in entries(client, since_ms=time_ms + 1) + entries(client, until_ms=time_ms)


def audited(client, audit, request, version=None):
    """Send a request, and return the values of each of its audit lines."""
    known = len(audit.read_text())
    do(client, request, version)
    lines = map(json.loads, audit.read_text()[known:].splitlines())
    return [[tuple(value.values()) for value in line.get("values", [])] for line in lines]


def test_only_sensitive_broker_options_are_hidden(client, audit, mixed):
    values = {PASSWORD: "first-secret", "log.retention.ms": "777777777"}
    do(client, replacing("0", values, BROKER))
    assert entries(client, limit=1)[0].values[0].is_hidden

    lines = audited(client, audit, replacing("0", {PASSWORD: "second-secret"}, BROKER))

    changed = [(PASSWORD, HIDDEN, HIDDEN), ("log.retention.ms", "777777777", None)]
    [entry] = entries(client, limit=1)
    assert changed == [(each.name, each.old, each.new) for each in entry.values]
    assert [True, False] == [each.is_hidden for each in entry.values]
    assert [[("config", name, None, old, new) for name, old, new in changed]] == lines
    assert "-secret" not in audit.read_text() + repr(entries(client))


def test_a_log_level_is_recorded_without_the_loggers_that_inherit_it(client, audit, mixed):
    def set_root(level):
        return audited(client, audit, setting("0", {"root": level}, ResourceType.BROKER_LOGGER))

    # The broker may share its log levels with this process, so the test has to restore them.
    [[(*_, usual, _)]] = set_root("FATAL")

    assert [[("config", "root", None, "FATAL", usual)]] == set_root(usual)
    eventually(
        lambda: row(entries(client, broker=0)[0]),
        equals=("broker-logger", "0", "alter", ("config", "root", "FATAL", usual)),
    )


def test_each_audit_line_has_its_own_values_without_the_lists_limits(client, audit, mixed):
    name, throttled = "audit-repartition", "leader.replication.throttled.replicas"
    many = ",".join(f"{at}:0" for at in range(1000))
    client.create(name, 2)
    for at in 0, 1:
        do(client, produce_request(name, build_batch([record(b"a")] * 2), partition=at), 9)
    assert 0 == raw_groups.commit(client, "audit", {(name, 0): 1, (name, 1): 2, ("orders", 0): 3})

    assert [[("config", throttled, None, None, many)]] == audited(
        client, audit, setting(name, {throttled: many})
    )
    assert 1 == entries(client, topic=name)[0].omitted
    assert [[("log-start", "", 0, "0", "1")], [("log-start", "", 1, "0", "2")]] == audited(
        client, audit, cutting(name, 1, 2)
    )
    assert [[("offset", name, 0, "1", None)], [("offset", name, 1, "2", None)]] == audited(
        client, audit, forgetting("audit", name, 0, 1)
    )
    assert [[("offset", "orders", 0, "3", None)]] == audited(
        client, audit, DeleteGroupsRequest(groups_names=["audit"])
    )
    assert [[("quota", "producer_byte_rate", None, None, "7")]] == audited(
        client, audit, limiting("carl", 7.0)
    )
    assert [[("credential", "SCRAM-SHA-512", None, None, HIDDEN)]] == audited(
        client, audit, adding_user("carl", 2)
    )
    assert [[]] == audited(client, audit, limiting("carl", 7.0))


@pytest.fixture
def house():
    return InMemoryBroker(level=features.CHANGES)


async def listed(house):
    return (await house.ask(handle_describe_changes, DescribeChangesRequest(), version=0)).entries


async def test_a_long_principal_or_client_id_is_cut_and_a_missing_client_id_is_empty(house):
    house.create("t")

    for value, client_id in ("1", "c" * 30_000), ("2", None):
        request = setting("t", {"retention.ms": value})
        await house.ask(
            handle_incremental_alter_configs, request, version=1, principal="p" * 999, client_id=client_id
        )

    assert [("p" * 255, ""), ("p" * 255, "c" * 255)] == [
        (e.principal, e.client_id) for e in await listed(house)
    ]


def add_notes(house, count, client_id="a"):
    for number in range(count):
        values = [("log-start", "", 0, 0, 1)]
        house.services.notes.add(
            ("p", "h", client_id), Entry("topic", f"t{number}", "delete-records", values)
        )


async def test_notes_are_proposed_one_command_at_a_time_and_a_loss_is_logged(house, monkeypatch, caplog):
    monkeypatch.setattr(notes, "PROPOSED_MAX", 2)
    monkeypatch.setattr(notes, "WAITING_MAX", 5)
    proposed = []
    monkeypatch.setattr(house.log, "propose", lambda command, done: proposed.append((command.origin, done)))
    add_notes(house, 3)
    add_notes(house, 3, "b")

    for count, error in enumerate([None, KafkaError(ErrorCode.REQUEST_TIMED_OUT), None], 1):
        house.settle()
        assert count == len(proposed)
        proposed[-1][1](None, error)
    house.settle()
    add_notes(house, 1, "c")
    house.settle()

    assert [("a", 2), ("b", 2), ("a", 1), ("c", 1)] == [
        (each.client[2], len(each.notes)) for each, _ in proposed
    ]
    assert ["count=1", "count=2"] == [
        word
        for line in caplog.messages
        if "may be missing" in line
        for word in line.split()
        if "count=" in word
    ]


async def test_a_shutdown_does_not_wait_for_the_proposal_in_progress(house, monkeypatch):
    proposed = []
    monkeypatch.setattr(house.log, "propose", lambda command, done: proposed.append(command.origin.client[2]))
    for client_id in "abc":
        add_notes(house, 1, client_id)
    house.settle()

    house.services.notes.stop()

    assert ["a", "b", "c"] == proposed


async def test_another_change_of_a_resource_releases_its_held_entry_first(house):
    for _ in range(2):
        add_notes(house, 1)
        house.settle()

    house.services.notes.add(("p", "h", "a"), Entry("topic", "t0", "reuse-offsets"))
    house.settle()

    assert [("reuse-offsets", 1), ("delete-records", 2)] == [
        (each.action, each.requests) for each in await listed(house)
    ]


async def test_nothing_is_proposed_in_a_mixed_cluster(house, monkeypatch):
    house.create("t")
    house.produce("t", b"a")
    house.register(2, level=features.CHANGES - 1)
    proposed = []
    monkeypatch.setattr(house.log, "propose", lambda command, done: proposed.append(command))

    response = await house.ask(handle_delete_records, cutting("t", 1), version=2)
    house.settle()

    assert (1, []) == (response.topics[0].partitions[0].low_watermark, proposed)


async def test_each_of_two_concurrent_deletions_has_only_its_own_offset(house):
    house.create("t")
    house.produce("t", b"a", b"b", b"c")

    begun = [
        house.begin(handle_delete_records, house.call(2, client_id=str(offset)), cutting("t", offset))
        for offset in (1, -1)
    ]
    for each in begun:
        await house.finished(each)
    house.settle()

    assert {("log-start", 0, "0", "1"), ("log-start", 0, "1", "3")} == {
        row(each)[3] for each in await listed(house)
    }


async def test_above_the_limit_of_held_resources_each_change_is_proposed(house, monkeypatch):
    monkeypatch.setattr(notes, "HELD_MAX", 1)

    for _ in range(2):
        add_notes(house, 2)
        house.settle()

    assert [("t1", 2), ("t0", 1)] == [(row(each)[1], each.requests) for each in await listed(house)]

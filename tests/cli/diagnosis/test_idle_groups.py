"""`kbroker doctor` warns about an idle group whose offsets will expire before its unread records do."""

import re
import shlex
import time

import pytest

from kbroker.client.admin import share_offsets
from kbroker.client.connection import Connection
from kbroker.client.producing.transactional_producer import TransactionalProducer
from kbroker.protocol.messages.configs import DescribeConfigsRequest
from kbroker.protocol.records import record
from kbroker.testing import Broker
from tests.cli.conftest import checks
from tests.support.acls import AUTHORIZER
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import join, subscription
from tests.support.trashing import with_client

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000


@pytest.fixture
def broker():
    """A broker that keeps offsets for ten hours, and deletes no record during a test."""
    options = {"offsets.retention.minutes": 600, "log.initial.task.delay.ms": HOUR_MS}
    with Broker(options | AUTHORIZER | {"allow.everyone.if.no.acl.found": True}) as running:
        yield running


def ago(hours):
    return time.time_ns() // 1_000_000 - hours * HOUR_MS


def fill(broker, topic, ages, retention_hours=-1):
    """Create a topic whose second partition has a record of each age in hours."""
    broker.create_topic(topic, 2, {"retention.ms": max(retention_hours * HOUR_MS, -1)})
    for hours in ages:
        broker.produce(topic, "x", partition=1, timestamp=ago(hours))


def idle_groups(cli):
    return checks(cli("doctor")).get("idle groups")


def test_only_idle_groups_with_records_that_outlive_their_offsets_are_named(cli, broker):
    fill(broker, "forever", [6, 4])
    fill(broker, "long", [6, 1], retention_hours=7)
    fill(broker, "short", [6, 3], retention_hours=7)
    for group, topic, offset in [
        ("paused", "forever", 0),
        ("stopped", "long", 0),
        ("recent", "forever", 1),
        ("caught-up", "forever", 2),
        ("outlived", "short", 0),
        ("running", "forever", 0),
    ]:
        broker.commit_offsets(group, topic, {0: 0, 1: offset})
    with_client(broker, lambda cluster: share_offsets.set_start_offsets(cluster, "jobs", {("forever", 1): 0}))
    with RawClient(address_of(broker.bootstrap_servers)) as raw:
        join(raw, "running", topics=subscription("forever"))

        status, detail, cure = idle_groups(cli)

        assert "warning" == status
        assert (
            "the offsets of paused, stopped will expire before the unread records in forever, long do. Some of those "
            "records have waited for over 5 h, and a group without members keeps its offsets for 10 h"
        ) == detail
        cli(*shlex.split(re.search("`kbroker (.*)`", cure)[1]), "--yes")
        join(raw, "stopped", topics=subscription("long"))
        assert None is idle_groups(cli)


def test_offsets_that_a_mirror_writes_are_not_those_of_an_idle_group(cli, broker):
    with Broker() as source:
        fill(source, "copied", [6])
        source.commit_offsets("billing", "copied", {1: 0})
        cli("mirror", "follow", "--once", "--from", source.bootstrap_servers)
    assert {("copied", 1): 0} == broker.committed_offsets("billing")
    fill(broker, "own", [6])
    broker.commit_offsets("idle", "own", {1: 0})
    broker.commit_offsets("kbroker-mirror", "own", {1: 0})

    assert "the offsets of idle will expire before the unread records in own do" in idle_groups(cli)[1]


def test_a_group_that_has_only_a_transaction_marker_left_is_caught_up(cli, broker, monkeypatch):
    async def commit(cluster):
        producer = TransactionalProducer(cluster, "x")
        await producer.start()
        async with producer.transaction([("t", 1)]):
            await producer.send(("t", 1), [record(b"x")])

    fill(broker, "t", [])
    with_client(broker, commit)
    broker.commit_offsets("caught-up", "t", {1: 1})
    broker.commit_offsets("idle", "t", {1: 0})
    monkeypatch.setattr(time, "time_ns", lambda now=time.time_ns: now() + 6 * HOUR_MS * 1_000_000)

    assert "the offsets of idle will" in checks(cli("doctor", code=None))["idle groups"][1]


@pytest.mark.parametrize("hidden", [["--cluster"], ["--topic", "t"]])
def test_configs_that_the_user_may_not_read_are_not_requested(cli, broker, monkeypatch, hidden):
    async def checked(connection, request, ask=Connection.ask, **options):
        response = await ask(connection, request, **options)
        if isinstance(request, DescribeConfigsRequest):
            errors.extend(each.error_code for each in response.results if each.error_code)
        return response

    fill(broker, "t", [6])
    broker.commit_offsets("idle", "t", {1: 0})
    cli("acl", "allow", "ANONYMOUS", "all", *hidden)
    cli("acl", "deny", "ANONYMOUS", "describe-configs", *hidden)
    errors = []
    monkeypatch.setattr(Connection, "ask", checked)

    assert (None, []) == (idle_groups(cli), errors)

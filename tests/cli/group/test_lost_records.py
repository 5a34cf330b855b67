"""Records that were deleted before a group read them, in `group list` and `group describe`."""

import json
import re
import shlex

import pytest

from kbroker.cli.group.hints import explain_group
from kbroker.client.admin.group_kinds import Description
from kbroker.client.commands import ClusterCommands
from kbroker.client.connection import Connection
from kbroker.client.progress.group_status import GroupStatus, PartitionStatus, Status
from kbroker.client.progress.lag import Progress
from kbroker.client.trash import group_losses
from kbroker.protocol.messages.trash import DescribeTrashRequest
from kbroker.testing import Broker
from tests.cli.conftest import LIMIT_S
from tests.support.acls import AUTHORIZER, allow, set_acls
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import commit, join
from tests.support.raw_share import Queue
from tests.support.shown_commands import type_into_terminal
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def broker(monkeypatch):
    monkeypatch.setattr(group_losses, "TRASH_SECONDS", LIMIT_S)
    with Broker({"kbroker.trash.keep.ms": 3_600_000, "log.retention.check.interval.ms": 50}) as running:
        yield running


@pytest.fixture
def raw(broker):
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        yield client


def advice(cli, group="billing"):
    return cli("group", "describe", group, "--time-lag").err


def commands_in(text):
    return [shlex.split(line) for line in re.findall(r"^  kbroker (.*)", text, re.MULTILINE)]


def delete_before(cli, topic, offset, *options):
    cli("topic", "delete-records", topic, "--before", offset, "--yes", *options)


def test_a_wrong_retention_is_a_loss_and_the_advice_restores_the_records_and_ends_the_report(
    broker, raw, cli
):
    broker.produce("orders", *map(str, range(50)))
    commit(raw, "billing", {("orders", 0): 10})
    commit(raw, "done", {("orders", 0): 50})
    cli("topic", "alter", "orders", "-c", "retention.ms=1", "--yes")
    eventually(lambda: broker.records("orders"), equals=[])

    [listed] = cli("group", "list", "--behind").rows
    told = cli("group", "describe", "billing", "--time-lag", "-o", "json").json
    said = eventually(lambda: advice(cli), such_that=lambda text: "the trash still has these offsets" in text)

    assert ["billing", "40", "0", "-", "inactive", "40"] == [listed[0], *listed[5:]]
    assert ("inactive", 40, 40) == (told["status"], told["lost"], told["partitions"][0]["lost"])
    assert "lost up to 40 records of orders" in said
    assert "10 to 49 in partition 0\n" in said
    cli("topic", "alter", "orders", "-c", "retention.ms=7d", "--yes")
    for command in commands_in(said):
        cli(*command)
    assert 50 == len(broker.records("orders-restored"))
    assert ([], "") == (cli("group", "list", "--behind").rows, advice(cli))


def test_the_proposed_reset_moves_only_the_partitions_with_a_loss(broker, raw, cli):
    broker.create_topic("orders", 8)
    for partition in range(8):
        broker.produce("orders", *"abcde", partition=partition)
    broker.produce("events", *"abcde")
    commit(raw, "billing", {("orders", index): 1 if index else 4 for index in range(8)} | {("events", 0): 0})
    for topic in "orders", "events":
        delete_before(cli, topic, 3, "--purge")

    said = advice(cli)
    for command in commands_in(said):
        cli(*command)

    assert re.search(
        "14 records of orders.* in partition 5, and those in 2 more partitions\n.*3 records of events", said
    )
    assert "trash" not in said
    assert ["3", "4", *"3333333"] == [row[2] for row in cli("group", "describe", "billing").rows]


def test_the_advice_counts_only_the_lost_offsets_that_the_existing_topic_has_in_the_trash(broker, raw, cli):
    broker.produce("orders", *"abcdefghij")
    delete_before(cli, "orders", 10)
    cli("topic", "delete", "orders", "--yes")
    broker.produce("orders", *"abcdefghij")
    commit(raw, "billing", {("orders", 0): 1})
    commit(raw, "later", {("orders", 0): 5})
    delete_before(cli, "orders", 4, "--purge")
    delete_before(cli, "orders", 8)

    assert "the trash still has 4 of these offsets" in advice(cli)
    assert "the trash still has these offsets" in advice(cli, "later")


def test_a_cluster_without_a_trash_reports_the_loss_of_a_running_group(broker, raw, cli, monkeypatch):
    broker.produce("orders", *"x" * 101)
    join(raw, "billing").commit("orders", 0)
    delete_before(cli, "orders", 101)
    offers = Connection.offers
    monkeypatch.setattr(
        Connection, "offers", lambda self, api: api is not DescribeTrashRequest and offers(self, api)
    )

    done = cli("group", "describe", "billing", "--time-lag")

    assert ["-", "behind", "101"] == done.rows[0][11:]
    assert "trash" not in done.err
    [command] = commands_in(done.err)
    assert "group reset-offsets billing --topic orders:0 --to beginning --running --execute" in shlex.join(
        command
    )


def test_a_small_gap_of_a_running_group_is_a_loss_only_once_a_record_follows(broker, raw, cli):
    broker.produce("orders", *"x" * 100)
    join(raw, "billing").commit("orders", 0)
    delete_before(cli, "orders", 100)

    done = cli("group", "describe", "billing", "--time-lag")

    assert (["-", "-"], []) == (done.rows[0][12:], cli("group", "list", "--behind").rows)
    assert "either records or only transaction markers and aborted records" in " ".join(done.err.split())
    broker.produce("orders", "x")
    assert ["behind", "100"] == cli("group", "describe", "billing", "--time-lag").rows[0][12:]


def test_a_share_group_gets_no_reset_because_its_next_fetch_ends_the_report(broker, cli):
    with Queue(Endpoint(broker.bootstrap_servers), "jobs") as queue:
        queue.produce(5)
        queue.worker().leave()
        cli("group", "reset-offsets", "jobs", "--topic", "jobs", "--to", "0", "--execute")
        delete_before(cli, "jobs", 3, "--purge")

        said = advice(cli, "jobs")
        queue.worker().take()

        assert ([], True) == (
            commands_in(said),
            "when its consumers next fetch, which ends this report\n" in said,
        )
        eventually(lambda: advice(cli, "jobs"), equals="")


def test_in_a_mirrors_copy_only_a_group_with_members_has_lost_records(broker, raw, cli):
    with Broker() as source:
        source.produce("orders", *"abcde")
        delete_before(cli, "orders", 3, "-b", source.bootstrap_servers)
        cli("mirror", "follow", "--from", source.bootstrap_servers, "--once")
    commit(raw, "copied", {("orders", 0): 0})
    join(raw, "local").commit("orders", 0)

    lost = {each["group"]: each["lost"] for each in cli("group", "list", "--time-lag", "-o", "json").json}

    assert (0, 3) == (lost["copied"], lost["local"])


def test_a_user_who_may_only_describe_sees_the_loss_and_causes_no_denial(cli, tmp_path):
    audit = tmp_path / "audit.log"
    options = AUTHORIZER | {"allow.everyone.if.no.acl.found": True, "kbroker.audit.log": str(audit)}
    with Broker(options) as guarded, RawClient(address_of(guarded.bootstrap_servers)) as raw:
        guarded.produce("orders", *"abc")
        commit(raw, "billing", {("orders", 0): 0})
        delete_before(cli, "orders", 3, "-b", guarded.bootstrap_servers)
        set_acls(raw, allow("DESCRIBE", "TOPIC", "orders", user="ANONYMOUS"))

        done = cli("group", "describe", "billing", "--time-lag", "-b", guarded.bootstrap_servers)

    assert ["inactive", "3"] == done.rows[0][12:]
    assert {"changed"} == {json.loads(line)["audit"] for line in audit.read_text().splitlines()}


def test_a_terminal_names_the_loss_instead_of_a_failing_record(broker, raw, cli, tmp_path):
    broker.produce("orders", *"abcde")
    broker.produce("old", "x", timestamp=1)
    join(raw, "slow").commit("old", 0)
    commit(raw, "billing", {("orders", 0): 0})
    delete_before(cli, "orders", 3)

    def shown(command):
        return type_into_terminal(
            f"kbroker group {command} --time-lag", tmp_path, broker.bootstrap_servers, 120
        )[1]

    listed, described, slow = shown("list"), shown("describe billing"), shown("describe slow")

    assert re.search(r"status +lost\n.*\nbilling .* inactive +3\n", listed)
    assert "records were deleted before 1 group read them: billing (up to 3)" in listed
    assert "kbroker group describe billing" in listed
    assert "the group has lost up to 3 records of orders" in described
    assert "If a record stops a consumer" not in described
    assert "lost" not in slow


def test_a_watch_names_the_loss_and_still_explains_a_partition_that_is_stuck(capsys):
    rows = [Progress("orders", index, 0, 9, 9, "member", "client", "host") for index in (0, 1)]
    partitions = [
        PartitionStatus(row, status=status, gap=range(3))
        for row, status in zip(rows, (Status.BEHIND, Status.STUCK), strict=True)
    ]
    described = Description("billing", "classic", "Stable", "consumer")
    group = GroupStatus(described, partitions, 18, 0, None, False, Status.STUCK, frozenset())

    explain_group(group, ClusterCommands((), ()), is_watched=True)

    shown = capsys.readouterr().out
    assert "up to 6 records deleted unread" in shown
    assert "the group is stuck in 1 partition." in shown


def test_the_losses_of_more_than_five_topics_are_counted(broker, raw, cli):
    topics = [f"topic-{number}" for number in range(7)]
    for topic in topics:
        broker.produce(topic, *"ab")
        delete_before(cli, topic, 2, "--purge")
    commit(raw, "billing", {(topic, 0): 0 for topic in topics})

    said = advice(cli)

    assert (5, True) == (len(commands_in(said)), "also lost records of 2 other topics" in said)

"""The time lag in `group list` and `group describe`: on a terminal, in a pipe, and with --watch."""

import json
import os
import pty
import re
import select
import shlex
import signal
import subprocess
import sys
import time
from contextlib import suppress
from types import SimpleNamespace

import pytest

from kbroker.cli.group.hints import catch_up_seconds, trend_in_words
from kbroker.client.admin.group_kinds import Description, Member
from kbroker.client.progress.group_status import GroupStatus, Status, judge
from kbroker.client.progress.lag import Progress
from kbroker.testing import Broker, FaultyBroker
from tests.cli.conftest import LIMIT_S, ending
from tests.support.acls import AUTHORIZER, allow, set_acls
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import assignment, commit, join
from tests.support.shown_commands import type_into_terminal
from tests.support.transactions import leave_hanging

pytestmark = pytest.mark.slow

# Runs the command line with a patient lookup, so that a loaded machine does not decide what a terminal shows.
PATIENT = (
    "from kbroker.client.progress import group_status; "
    "group_status.LOOKUP_SECONDS = 60; group_status.STUCK_SECONDS = 0.1; "
    "from kbroker.cli.group import describe; describe.WATCH_SECONDS = 0.1; "
    "from kbroker.__main__ import main; main()"
)


def block(broker, raw):
    """Let billing stop at a poison record in seven of eight partitions, while audit has caught up."""
    broker.create_topic("orders", 8)
    for partition in range(8):
        timestamp = int(1000 * (time.time() - 7200 - partition))
        broker.produce("orders", "good", f"poison {partition}", partition=partition, timestamp=timestamp)
    offsets = {("orders", partition): 1 + (partition == 0) for partition in range(8)}
    assert 0 == join(raw, "billing", assignment("orders", 8), 600_000).commit_all(offsets)
    assert 0 == commit(raw, "audit", {("orders", 0): 2})
    assert 0 == commit(raw, "retired", {("orders", 0): 0})


@pytest.fixture(scope="module")
def broker():
    with FaultyBroker() as running, RawClient(address_of(running.bootstrap_servers)) as raw:
        block(running, raw)
        yield running


@pytest.fixture
def terminal(broker, tmp_path):
    def run(arguments, columns=100):
        command = f"{sys.executable} -P -c '{PATIENT}' {arguments}"
        status, shown = type_into_terminal(command, tmp_path, broker.bootstrap_servers, columns)
        assert 0 == status, shown
        return shown

    return run


def test_a_list_on_a_terminal_marks_the_groups_that_are_behind_and_names_them_last(terminal):
    lines = [" ".join(line.split()) for line in terminal("group list").splitlines()]

    assert [
        "audit Empty classic - 0 0 0 s ok",
        "billing Stable classic consumer 1 7 2 h behind",
        "retired Empty classic - 0 2 2 h inactive",
        "",
        "1 group is behind: billing (2 h)",
        "1 group is inactive (behind, with no members): retired",
    ] == lines[2:8]
    assert lines[-1].startswith("kbroker group describe billing")


@pytest.mark.parametrize("columns", [80, 100])
def test_a_description_fits_and_proposes_five_commands_that_show_the_records(terminal, cli, columns):
    shown = terminal("group describe billing", columns)

    table = shown.split("\n\n")[0].splitlines()
    assert (11, True) == (len(table), max(map(len, table)) <= columns)
    assert ["ok", *["behind"] * 7] == [line.split()[-1] for line in table[3:]]
    assert (1, False) == (len(re.findall(r"-[0-9a-f]{12}\b", shown)), "poison" in shown)
    proposed = re.findall(r"^  kbroker (consume .*)", shown, re.MULTILINE)
    assert [f"0 good\n1 poison {number}\n" for number in (7, 6, 5, 4, 3)] == [
        cli(*shlex.split(each)).out for each in proposed
    ]


def test_a_description_shortens_member_ids_before_it_hides_that_nothing_is_committed(tmp_path):
    command = f"{sys.executable} -P -c '{PATIENT}' group describe billing"
    with Broker() as broker, RawClient(address_of(broker.bootstrap_servers)) as raw:
        broker.produce("orders", "a")
        join(raw, "billing", assignment("orders", 1), 600_000)

        shown = {
            columns: type_into_terminal(command, tmp_path, broker.bootstrap_servers, columns)[1]
            for columns in range(80, 140, 10)
        }

    assert [] == [columns for columns, text in shown.items() if "committed" not in text.partition("─")[0]]


def test_a_pipe_reads_records_only_if_it_asks_for_the_time_lag(cli, broker):
    before = len(broker.requests("Fetch"))
    assert {7} == {len(row) for row in cli("group", "list").rows}
    assert {11} == {len(row) for row in cli("group", "describe", "billing").rows}
    assert "status" not in cli("group", "list", "-o", "json").json[0]
    assert before == len(broker.requests("Fetch"))

    audit, billing, _ = cli("group", "list", "--time-lag").rows
    assert (["0", "ok", "0"], "behind", 2) == (audit[7:], billing[8], int(billing[7]) // 3_600_000)
    assert ["billing", "retired"] == [row[0] for row in cli("group", "list", "--behind").rows]
    assert ["0", "ok", "0"] == cli("group", "describe", "billing", "--time-lag").rows[0][11:]
    told = cli("group", "describe", "billing", "--time-lag", "-o", "json").json
    assert ("behind", told["time_lag_ms"]) == (told["status"], told["partitions"][7]["time_lag_ms"])


def test_a_watch_on_a_terminal_names_the_stuck_partitions_until_ctrl_c(environment):
    screen, terminal = pty.openpty()
    output = select.poll()
    output.register(screen, select.POLLIN)
    command = [sys.executable, "-P", "-c", PATIENT, "group", "describe", "billing", "--watch"]
    size = {"COLUMNS": "100", "LINES": "26", "NO_COLOR": "1"}
    with subprocess.Popen(
        command, env=environment | size, stdout=terminal, stderr=subprocess.PIPE
    ) as watching:
        os.close(terminal)
        try:
            shown = b""
            while len(frames := shown.split(b"\x1b[2J")) < 4:
                assert output.poll(LIMIT_S * 1000)
                shown += os.read(screen, 65_536)
            watching.send_signal(signal.SIGINT)
            with suppress(OSError):  # Linux reports the end of a terminal as an error
                while output.poll(LIMIT_S * 1000) and os.read(screen, 65_536):
                    pass
            assert (130, b"") == (watching.wait(LIMIT_S), watching.stderr.read())
        finally:
            watching.kill()
            os.close(screen)

    first, second = (frame.decode() for frame in frames[1:3])
    assert ("stuck" in first, "measuring how fast the lag changes" in first) == (False, True)
    for words in (
        "the group is stuck in 7 partitions",
        "more rows",
        "-p 7 --from 0 --until 7",
        "consumer's log",
    ):
        assert words in " ".join(second.split())
    assert len(second.splitlines()) < 26


def test_a_watch_on_a_terminal_reports_an_outage_and_resumes_after_it(environment):
    hasty = (
        "from kbroker.cli.group import describe; describe.OVERDUE_SECONDS = 0.1; "
        "from kbroker.client.cluster import Cluster; Cluster.__init__.__kwdefaults__['retry_seconds'] = 1; "
    )
    screen, terminal = pty.openpty()
    output = select.poll()
    output.register(screen, select.POLLIN)

    def wait_for(words):
        shown, deadline = b"", time.monotonic() + LIMIT_S
        while words not in b" ".join(shown.split()):
            assert time.monotonic() < deadline, shown[-1000:]
            assert output.poll(1000 * LIMIT_S), shown
            shown += os.read(screen, 65_536)

    with Broker() as broker:
        broker.produce("orders", "a")
        with RawClient(address_of(broker.bootstrap_servers)) as raw:
            assert 0 == commit(raw, "audit", {("orders", 0): 1})
        arguments = ["group", "describe", "audit", "--watch", "-b", broker.bootstrap_servers]
        command = [sys.executable, "-P", "-c", hasty + PATIENT, *arguments]
        with subprocess.Popen(command, env=environment, stdout=terminal) as watching:
            os.close(terminal)
            try:
                wait_for(b"lag 0")
                broker.kill()
                wait_for(b"The refresh is overdue")
                wait_for(b"The last refresh failed")
                broker.start()
                broker.produce("orders", "b")
                wait_for(b"lag 1")
            finally:
                watching.kill()
                os.close(screen)


def test_an_assigned_partition_with_records_but_no_offset_is_explained_and_not_judged(cli):
    with Broker() as broker, RawClient(address_of(broker.bootstrap_servers)) as raw:
        at = ("-b", broker.bootstrap_servers)
        broker.create_topic("orders", 4)
        for partition in range(3):
            broker.produce("orders", "x", partition=partition, timestamp=int(1000 * (time.time() - 300)))
        cli("topic", "delete-records", "orders", "--partition", "2", "--before", "1", *at)
        assert 0 == join(raw, "billing", assignment("orders", 4), 600_000).commit("orders", 1)

        described = cli("group", "describe", "billing", "--time-lag", *at)
        listed = cli("group", "list", "--time-lag", *at)

    assert ["ok", "-", "-", "-"] == [row[12] for row in described.rows]
    assert "the time lag of 1 partition is unknown: no offset has been committed" in described.err
    assert ["-", "-", "-"] == listed.rows[0][7:]
    assert "the time lag of 1 group (billing) is unknown: no offset has been committed" in listed.err


def test_leftover_offsets_are_inactive_and_the_proposed_command_deletes_them(cli, tmp_path):
    with Broker() as broker, RawClient(address_of(broker.bootstrap_servers)) as raw:
        for topic in "legacy", "orders":
            broker.produce(topic, "x", timestamp=int(1000 * (time.time() - 7200)))
        member = join(raw, "billing", assignment("orders", 1), 600_000)
        assert 0 == member.commit_all({("legacy", 0): 0, ("orders", 0): 1})

        def shown(command):
            return type_into_terminal(command, tmp_path, broker.bootstrap_servers, 100)[1]

        listed = shown("kbroker group list --time-lag")
        described = shown("kbroker group describe billing --time-lag")
        [proposed] = re.findall(r"^  kbroker (.*)", described, re.MULTILINE)
        cli(*shlex.split(proposed), "-b", broker.bootstrap_servers)

        assert [] == cli("group", "list", "--behind", "-b", broker.bootstrap_servers).rows
    assert "1 group is inactive (behind, only in topics that no member reads): billing" in listed
    assert "no member reads legacy" in described


def test_the_lag_covers_partitions_that_the_group_has_not_noticed(cli):
    with Broker() as broker, RawClient(address_of(broker.bootstrap_servers)) as raw:
        at = ("-b", broker.bootstrap_servers)
        broker.create_topic("orders", 3)
        for partition in 0, 1:
            broker.produce("orders", "x", partition=partition)
        member = join(raw, "billing", assignment("orders", 1), 600_000)
        assert 0 == member.commit("orders", 1)
        assert 0 == commit(raw, "manual", {("orders", 0): 1})

        running = cli("group", "describe", "billing", "--time-lag", *at)
        listed = cli("group", "list", "--time-lag", "-o", "json", *at).json
        member.leave()
        stopped = cli("group", "describe", "billing", "--time-lag", *at)

    assert [["0", "1", "1"], ["1", "-", "1"], ["2", "-", "0"]] == [row[1:4] for row in running.rows]
    assert [(2, None), (0, "ok")] == [(each["unknown_partitions"], each["status"]) for each in listed]
    assert ["0", "1"] == [row[1] for row in stopped.rows]
    for told in running, stopped:
        assert "1 partition is unknown: a partition has records, but no committed offset" in told.err


def test_records_in_an_added_partition_are_behind_and_the_advice_is_to_restart_or_wait(tmp_path):
    with Broker() as broker, RawClient(address_of(broker.bootstrap_servers)) as raw:
        broker.create_topic("orders", 2)
        broker.produce("orders", "x", partition=1, timestamp=int(1000 * (time.time() - 7200)))
        member = join(raw, "billing", assignment("orders", 1), 600_000)
        assert 0 == member.commit_all({("orders", 0): 0, ("orders", 1): 0})

        command = "kbroker group describe billing --time-lag"
        shown = " ".join(type_into_terminal(command, tmp_path, broker.bootstrap_servers, 100)[1].split())

    assert "2 h behind" in shown
    assert (
        "waiting in orders-1, which no member is assigned. The consumers have probably not noticed" in shown
    )
    assert not re.search("delete-offsets|a record stops", shown)


def test_a_topic_that_the_user_may_not_describe_is_named_with_the_missing_permission(cli):
    options = AUTHORIZER | {"allow.everyone.if.no.acl.found": True}
    with Broker(options) as broker, RawClient(address_of(broker.bootstrap_servers)) as raw:
        broker.produce("orders", "x")
        assert 0 == join(raw, "billing", assignment("orders", 1), 600_000).commit("orders", 0)
        set_acls(raw, allow("DESCRIBE", "TOPIC", "orders", user="anne"))

        for arguments in ["list"], ["describe", "billing"]:
            told = cli("group", *arguments, "--time-lag", "-b", broker.bootstrap_servers)

            assert "is unknown: you do not have the DESCRIBE permission on orders" in told.err


def test_a_timestamp_in_the_future_is_named_as_the_reason_for_an_unknown_time_lag(cli):
    with Broker() as broker, RawClient(address_of(broker.bootstrap_servers)) as raw:
        broker.produce("orders", "x", timestamp=int(1000 * (time.time() + 1800)))
        assert 0 == commit(raw, "billing", {("orders", 0): 0})

        for arguments, subject in (
            (["list", "--behind"], "group (billing)"),
            (["describe", "billing"], "partition"),
        ):
            told = cli("group", *arguments, "--time-lag", "-b", broker.bootstrap_servers)

            assert (
                f"1 {subject} is unknown: the oldest unread record's timestamp is in the future" in told.err
            )


def test_a_watch_in_a_pipe_repeats_its_document(process):
    watching = process("group", "describe", "audit", "--watch", "-o", "json")

    told = json.loads(b"".join(iter(watching.stdout.readline, b"}\n")) + b"}")

    assert ("ok", None, 0) == (told["status"], told["lag_per_second"], told["catch_up_seconds"])
    ending(watching)


@pytest.mark.parametrize(
    ("status", "rate", "expected"),
    [
        ("behind", -50, "the lag is falling by 50/s, so the group will catch up in about 2 min"),
        ("behind", 2.5, "the lag is growing by 2.5/s, so the group is not catching up"),
        ("stuck", -50, "the lag is falling by 50/s, and the group will not catch up while it is stuck"),
        ("ok", 0.01, "the lag is steady"),
    ],
)
def test_a_watch_estimates_the_time_to_catch_up_only_for_a_falling_lag(status, rate, expected):
    group = GroupStatus(None, [], 6000, 0, None, False, Status(status), frozenset())

    assert expected == trend_in_words(group, rate)


@pytest.mark.parametrize(
    ("committed", "end", "seconds", "expected"),
    [
        (5, 5, 0, "the group has caught up"),
        (None, 0, 0, "the group has caught up"),
        (5, None, None, "the lag is unknown in 1 partition, and 0 in the others"),
        (None, 5, None, "the lag is unknown in 1 partition, and 0 in the others"),
        (
            9,
            5,
            None,
            "a committed offset is beyond the end of its partition, so the group may skip new records",
        ),
    ],
)
def test_a_watch_says_caught_up_only_if_no_partition_is_in_doubt(committed, end, seconds, expected):
    member = ("member", "client", "host")
    lag = None if None in (committed, end) else 0
    rows = [Progress("t", 0, 3, 3, 0, *member), Progress("t", 1, committed, end, lag, *member)]
    described = Description(
        "g", "classic", "Stable", "consumer", members=[Member("member", None, "", "", [])]
    )
    nothing_read = SimpleNamespace(unread={}, recent=(), empty=(), unreadable=())

    group = judge(described, rows, nothing_read, None, 0, 0)

    assert (seconds, expected) == (catch_up_seconds(group, -1), trend_in_words(group, -1))


def test_a_user_who_may_only_describe_gets_unknown_time_lags_and_causes_no_denial(cli, tmp_path):
    audit = tmp_path / "audit.log"
    options = AUTHORIZER | {"allow.everyone.if.no.acl.found": True, "kbroker.audit.log": str(audit)}
    with Broker(options) as guarded:
        guarded.call(lambda node: None)  # leave_hanging would restart the broker in this process
        with RawClient(address_of(guarded.bootstrap_servers)) as raw:
            block(guarded, raw)
            leave_hanging(guarded, "orders", producer_id=7)
            set_acls(raw, allow("DESCRIBE", "TOPIC", "orders", user="ANONYMOUS"))

        listed = cli("group", "list", "--time-lag", "-b", guarded.bootstrap_servers)
        described = cli("group", "describe", "billing", "--time-lag", "-b", guarded.bootstrap_servers)

    assert ["billing", "-", "-", "-"] == [listed.rows[1][0], *listed.rows[1][7:]]
    assert "is unknown: you are not authorized to read orders\n" in listed.err
    assert ["-", "-", "-"] == described.rows[1][11:]
    assert "-" != described.rows[0][9]
    assert {"changed"} == {json.loads(line)["audit"] for line in audit.read_text().splitlines()}

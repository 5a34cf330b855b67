"""`kbroker cluster status` and `elect-leaders`, and the other subcommands while a broker is away."""

import shlex
import shutil

import pytest

from kbroker.cli.cluster.status import ALIKE_ROWS_MAX
from kbroker.cli.terminal import questions
from kbroker.cli.terminal.questions import Caller
from kbroker.client import cluster as client
from kbroker.testing import Broker, Cluster
from tests.cli.conftest import LIMIT_S, checks, on_terminal, status_when
from tests.support import inside
from tests.support.acls import AUTHORIZER, PASSWORD
from tests.support.console import Visitor, console
from tests.support.long import long_except
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


def is_whole(status):
    return status["ok"] and not status["partitions"]


def test_a_single_broker_has_a_status_for_people_and_for_scripts(cli, process, topic):
    whole, broker = cli("cluster", "status").rows

    assert ("cluster", "0", "0") == (whole[0], whole[2], whole[3])
    assert ["broker", "0", "serving", "yes"] == [broker[at] for at in (0, 1, 4, 5)]
    assert b"reason: the voters" in on_terminal(process, "cluster", "status")


def test_status_names_a_saturated_disk_and_what_waits_for_it(cli, monkeypatch):
    with inside.Broker() as broker:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", broker.bootstrap_servers)
        assert [] == status_when(cli, is_whole)["saturated_disks"]

        inside.saturate(broker, monkeypatch)

        [disk] = status_when(cli, is_whole)["saturated_disks"]
        assert (2, [], []) == (disk["waiting_producers"], disk["waiting_leaders"], disk["slowed_for"])
        assert "kbroker client list" in disk["reason"]
        row = cli("cluster", "status").rows[-1]
        assert ["saturated", str(disk["broker"]), disk["reason"]] == [row[0], row[1], row[-1]]


def test_status_names_a_lost_partition_with_a_command_that_brings_its_records_back(
    cli, process, monkeypatch, tmp_path
):
    with Cluster(3, {"kbroker.bucket.url": f"file://{tmp_path}/bucket"}) as cluster:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", cluster.bootstrap_servers)
        cluster.create_topic("ledger", 1, replication_factor=1)
        cli("produce", "ledger", stdin=b"one\ntwo\n")
        only = cluster.leader_of("ledger")
        cluster.stop(only)
        shutil.rmtree(cluster[only].data_dir)
        cluster.start(only)
        cli("backup", "now")

        [loss] = status_when(cli, lambda found: found["lost_partitions"])["lost_partitions"]
        rows = cli("cluster", "status", code=1).rows
        assert (["lost", "ledger", "0", str(only)], True) == (rows[-1][:4], loss["offline"])
        [reason] = [row[-1] for row in rows if "offline" in row]
        assert ("volume mounted" in reason, "kbroker cluster accept-loss" in reason) == (True, True)
        shown = on_terminal(process, "cluster", "status", "-b", cluster.bootstrap_servers, code=1).decode()
        assert f"{loss['restore_command']} -b {cluster.bootstrap_servers}" in shown
        assert "restore within kbroker.bucket.keep.ms" not in shown
        words = shlex.split(loss["restore_command"])[1:]
        at = words.index("--point")
        assert "has a lost partition. Restore under another name" in cli(*words[:at], code=1).err
        cli(*words[:at], "--as", "newest")
        cli(*words)
        for copy in "newest", "ledger-restored":
            assert ["one", "two"] == cli("consume", copy, "-e").out.split()

        monkeypatch.setattr(questions, "find_caller", lambda: Caller.TYPED_WITH_PIPE)
        assert "--yes" in cli("cluster", "accept-loss", code=1).err
        for caller in Caller.TYPED_WITH_PIPE, Caller.SCRIPT:
            monkeypatch.setattr(questions, "find_caller", lambda caller=caller: caller)
            assert "no topic typo" in cli("cluster", "accept-loss", "typo", code=1).err.replace("'", "")
            assert "no loss to accept" in cli("cluster", "accept-loss", "ledger-restored").out
        assert "accepted the loss in ledger" in cli("cluster", "accept-loss").out
        status_when(cli, lambda found: found["ok"] and not found["lost_partitions"])


def test_status_shows_how_far_the_backup_is_behind_and_why(cli, monkeypatch, tmp_path):
    url = f"file://{tmp_path}/bucket"
    with Broker({"kbroker.bucket.url": url, "kbroker.bucket.interval.ms": 100}) as broker:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", broker.bootstrap_servers)
        backup = status_when(cli, lambda found: found["backup"]["point"])["backup"]
        assert (url, 1, None) == (backup["url"], backup["point"], backup["problem"])

        (tmp_path / "bucket/points/000000000009.point").write_bytes(b"of somebody else")
        broker.create_topic("a-change")
        status_when(cli, lambda found: "000000000009.point" in (found["backup"]["problem"] or ""))

        kind, shown_url, point, _, reason = cli("cluster", "status").rows[-1]
        assert ("backup", url, "1") == (kind, shown_url, point)
        assert reason.endswith("or use an empty prefix")


def test_status_and_doctor_name_an_outage_and_elect_leaders_ends_its_traces(cli, monkeypatch):
    with Cluster(3, config={"broker.session.timeout.ms": 2000 * LIMIT_S}) as cluster:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", cluster.bootstrap_servers)
        cli("topic", "create", "safe", "-p", 3, "-r", 3)
        cli("topic", "create", "strict", "-p", 3, "-r", 3, "-c", "min.insync.replicas=3")
        cli("topic", "create", "single", "-p", 3, "-r", 1)
        for index in range(3):
            cli("produce", "single", "-p", index, stdin=b"x\n")
        before = status_when(cli, is_whole)
        assert ([0, 1, 2], ["single", "strict"]) == (before["voters"], before["fragile_topics"])

        cluster.stop(2)
        during = status_when(cli, lambda found: found["brokers"][2]["state"] == "down")

        assert {("single", "offline"), ("strict", "refuses-writes"), ("safe", "under-replicated")} == {
            (each["topic"], each["condition"]) for each in during["partitions"]
        }
        assert [False, False, True] == [each["may_stop"] for each in during["brokers"]]
        assert ", strict-0" in cli("cluster", "status", code=1).err
        assert "x\nx\n" == cli("consume", "single", "--stop-at-end", "-n", 2).out
        assert "x\nx\n" == cli("consume", "single", "-n", 2).out
        cli("topic", "delete", "single")
        status_when(cli, lambda found: "single" not in found["fragile_topics"])
        assert "refuse writes, in strict" in cli("doctor", code=1).out
        assert "leader election failed for safe-" in cli("cluster", "elect-leaders", "safe", code=1).err

        cluster.start(2)
        status_when(cli, is_whole)
        assert cli("cluster", "elect-leaders", "-o", "json").json["elected"]
        status_when(cli, lambda found: found["brokers"][2]["leaders"] >= 2)

        monkeypatch.setattr(client, "SHORT_WAIT_SECONDS", 2.0)
        cluster.pause(1, 2)  # no majority is left that could fence them
        rows = cli("topic", "describe", "safe").rows
        assert {"-"} == {row[5] for row in rows if row[1] != "0"}
        assert 3 == len(rows)
        assert "incomplete" in cli("group", "list", code=1).err
        cluster.kill()


def test_status_names_the_broker_whose_records_are_awaited_and_an_unclean_election_gives_them_up(
    cli, monkeypatch
):
    with Cluster(3) as cluster:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", cluster.bootstrap_servers)
        cli("topic", "create", "t", "-p", 1, "-r", 2, "-c", "unclean.leader.election.enable=true")
        cli("produce", "t", stdin=b"x\n")
        whole, emptied = [id for id in range(3) if (cluster[id].data_dir / "t-0").exists()]
        cluster.stop(whole)
        cluster.stop(emptied)
        shutil.rmtree(cluster[emptied].data_dir / "t-0")
        cluster.start(emptied)

        status_when(
            cli, lambda found: f"replicas are empty: start broker {whole} (" in str(found["partitions"])
        )
        assert ["t-0"] == cli("cluster", "elect-leaders", "--unclean", "-o", "json").json["elected"]
        assert emptied == cluster.leader_of("t")
        cluster.kill()


def test_status_and_doctor_warn_of_a_rack_that_must_not_fail_and_end_with_0(cli, monkeypatch):
    with Cluster(3, per_broker={id: {"broker.rack": rack} for id, rack in enumerate("abc")}) as cluster:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", cluster.bootstrap_servers)
        cli("topic", "create", "safe", "-p", 1, "-r", 3)
        assert ["racks", "yes"] in cli("cluster", "status").rows

        cli("topic", "create", "single", "-p", 1, "-r", 1)
        found = status_when(cli, lambda found: found["rack_risks"])

        [risk] = found["rack_risks"]
        assert (True, False, "few-replicas") == (found["ok"], found["survives_rack_loss"], risk["cause"])
        assert f"without rack {risk['rack']}, single-0 would refuse writes" in cli("cluster", "status").out
        assert f"warning\tracks\t{risk['reason']}" in cli("doctor").out
        cluster.kill()


@pytest.mark.parametrize(
    ("leave", "come_back"), long_except([("stop", "start"), ("pause", "resume")], ("pause", "resume"))
)
def test_consume_prints_the_other_partitions_and_reads_a_missing_one_when_it_returns(
    cli, process, leave, come_back
):
    with Cluster(3, config={"broker.session.timeout.ms": 2000 * LIMIT_S}) as cluster:
        at = ("-b", cluster.bootstrap_servers)
        cli("topic", "create", "single", "-p", 3, "-r", 1, *at)
        for index in range(3):
            cli("produce", "single", "-p", index, *at, stdin=b"%d\n" % index)
        getattr(cluster, leave)(2)

        reading = process("consume", "single", "-n", "3", *at)
        first = [reading.stdout.readline() for _ in range(2)]
        getattr(cluster, come_back)(2)
        rest, warnings = reading.communicate(timeout=LIMIT_S)

        assert (0, [b"0\n", b"1\n", b"2\n"]) == (reading.returncode, sorted([*first, rest]))
        assert b"waiting for single-" in warnings
        assert b"Reading from offset 0" in warnings


def test_no_broker_may_stop_for_a_user_who_cannot_see_the_voters(cli, monkeypatch):
    monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
    options = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN",
        "kbroker.sasl.users": f"anne={PASSWORD}",
    }
    with inside.Broker(config=AUTHORIZER | options) as guarded:
        login = ("-b", guarded.bootstrap_servers, "--sasl-mechanism", "PLAIN", "--sasl-user", "anne")
        [shown] = cli("cluster", "status", "-o", "json", *login).json["brokers"]

    assert (False, True) == (shown["may_stop"], "DESCRIBE on the cluster" in shown["reason"])


def test_no_broker_may_stop_for_a_user_who_cannot_check_its_topics(cli):
    with Cluster(3, config=AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}) as guarded:
        there = ("-b", guarded.bootstrap_servers)
        cli("topic", "create", "hidden", "-r", "3", *there)
        cli("topic", "create", "unread", "-r", "3", *there)
        cli("acl", "allow", "bob", "describe", "--topic", "hidden", *there)
        cli("acl", "allow", "ANONYMOUS", "describe", "--topic", "unread", *there)
        reason = (
            "hidden cannot be checked without DESCRIBE on the topic; "
            "unread cannot be checked without DESCRIBE_CONFIGS on the topic"
        )

        def is_named():
            shown = cli("cluster", "status", "-o", "json", *there)
            verdicts = [(each["may_stop"], each["reason"]) for each in shown.json["brokers"]]
            return verdicts == [(False, reason)] * 3 and f"warning: {reason}" in shown.err

        eventually(is_named)


def test_status_fails_and_the_console_warns_if_a_stopped_broker_may_hold_hidden_topics(cli):
    with Cluster(3, config=AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}) as guarded:
        there = ("-b", guarded[0].bootstrap_servers)
        gap = "broker 2 may hold topics that cannot be checked without DESCRIBE on all topics"

        def warnings():
            done = cli("cluster", "status", "-o", "json", *there, code=None)
            is_blind = gap in done.err
            assert (int(is_blind), not is_blind) == (done.code, done.json["ok"])
            assert is_blind == (
                "topics that you may not describe can be offline" in " ".join(done.err.split())
            )
            return done.err

        cli("acl", "allow", "ANONYMOUS", "all", "--topic", "*", *there)
        guarded.stop(2)
        assert "cannot be checked" not in warnings()

        cli("acl", "deny", "ANONYMOUS", "describe", "--topic", "pay.", "--prefixed", *there)
        eventually(lambda: gap in warnings(), "the warning for a DENY")
        with console(guarded[0].bootstrap_servers) as running:
            assert gap in Visitor.with_link(running.link).get("/").text

        cli("acl", "remove", "ANONYMOUS", "--deny", *there)
        cli("acl", "remove", "ANONYMOUS", *there)
        eventually(lambda: gap not in warnings(), "no warning without ACLs")

        cli("acl", "allow", "bob", "describe", "--topic", "*", *there)
        eventually(lambda: gap in warnings(), "the warning for a missing wildcard")

        cli("acl", "allow", "ANONYMOUS", "alter", "--cluster", *there)
        cli("acl", "deny", "ANONYMOUS", "describe", "--cluster", *there)
        gap = "DESCRIBE on the cluster; brokers 0, 1, 2 may hold topics"
        eventually(lambda: gap in cli("cluster", "status", *there, code=1).err, "no DESCRIBE on the cluster")


def test_hidden_topics_are_only_a_warning_of_status_and_doctor_while_all_brokers_run(cli):
    with inside.Broker(config=AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}) as guarded:
        there = ("-b", guarded.bootstrap_servers)
        guarded.produce("hidden", b"v")
        assert "topics" not in checks(cli("doctor", *there))

        cli("acl", "allow", "bob", "describe", "--topic", "hidden", *there)

        gap = "hidden cannot be checked without DESCRIBE on the topic"
        assert ("warning", gap) == checks(cli("doctor", *there))["topics"][:2]
        assert f"warning: {gap}\n" in cli("cluster", "status", *there).err


def test_a_terminal_gets_one_line_for_many_partitions_with_one_cause(cli, process, monkeypatch):
    count = ALIKE_ROWS_MAX + 1
    with Cluster(3) as cluster:
        cluster.create_topic("orders", count, replication_factor=3)
        cluster.stop(2)
        monkeypatch.setenv("KBROKER_BOOTSTRAP", servers := cluster[0].bootstrap_servers)
        status_when(cli, lambda found: found["ok"] and found["brokers"][2]["state"] == "down")

        shown = on_terminal(process, "cluster", "status", "-b", servers).decode().splitlines()

        assert [f"under-replicated: {count} partitions of orders: broker 2 is down"] == [
            line for line in shown if "under-replicated" in line
        ]
        assert count == [row[0] for row in cli("cluster", "status").rows].count("partition")

"""`kbroker mirror` between two single brokers. tests/faults has kills and clusters, and tests/compat has Kafka."""

import asyncio
import json
import re
import shutil
import signal
import time
from types import SimpleNamespace

import pytest
from confluent_kafka import TopicPartition

from kbroker.client.errors import ClientError
from kbroker.mirror import copier, following, marks, promotion, reports
from tests.support.acls import AUTHORIZER, PASSWORD
from tests.support.inside import Broker
from tests.support.mirrors import (
    COMPACTED,
    begin,
    commit,
    compact_away,
    consumer,
    join,
    metrics,
    run,
    start_share_group,
    states,
    transactional,
    values,
)
from tests.support.peers import free_ports
from tests.support.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.slow


def test_a_cut_over_brings_records_transactions_configs_and_groups_at_their_offsets(old, new, mirror):
    old.create_topic("t", 2, {"message.timestamp.type": "LogAppendTime"})
    new.create_topic("t", 1)
    old.produce("t", "a", "b", "c", headers={"h": "1"})
    run(old, "topic", "delete-records", "t", "--before", 1, "--partition", 0)
    producer = transactional(old, "paying")
    for value, end in ("no", producer.abort_transaction), ("yes", producer.commit_transaction):
        begin(producer, ("t", value, None, 1))
        end(LIMIT_S)
    eventually(lambda: values(old), equals=["b", "c", "yes"])
    commit(old, "billing", 2, metadata="note", leader_epoch=7)
    start_share_group(old, "workers", 2)
    assert {"topic": "t", "state": "new", "lag": 6, "reason": "", "age_seconds": None} == mirror.status()["t"]

    assert "open for writing: t\n" == mirror("promote").stdout

    assert (old.records("t", isolation="read_uncommitted"), ["b", "c", "yes"]) == (
        new.records("t", isolation="read_uncommitted"),
        values(new),
    )
    with consumer(new, "billing") as client:
        [at] = client.committed([TopicPartition("t", 0)], LIMIT_S)
    assert (2, "note", None) == (at.offset, at.metadata, at.leader_epoch)
    assert ({("t", 0): 2}, {}) == (new.committed_offsets("workers"), new.committed_offsets("kbroker-mirror"))
    assert "retention.ms=-1" in run(new, "topic", "describe", "t").stdout
    assert 3 == new.produce("t", "new")[0].offset
    assert "no topic was left to open\n" == mirror("promote").stdout
    old.produce("t", "late")
    assert "the source has grown by 1 offset since the promotion" in mirror("promote", code=1).stderr
    assert "the source has grown by 1 offset since the promotion" in mirror.status()["t"]["reason"]


def test_a_running_mirror_follows_all_changes_and_has_metrics(old, new, mirror):
    [port] = free_ports(1)
    for topic in "t", "again", "unwanted":
        old.produce(old.create_topic(topic), "a", "b")
    commit(old, "g", 2)
    mirror.follow("--metrics-port", port, "--exclude", "un*")
    eventually(lambda: new.committed_offsets("g"), equals={("t", 0): 2})
    new.wait_for_records("again", 2, timeout=LIMIT_S)

    run(old, "topic", "delete-records", "t", "--before", 1)
    run(old, "topic", "alter", "t", "--partitions", 2, "--config", "retention.bytes=123456")
    old.produce("t", "c", partition=1)
    old.delete_topic("again")
    old.produce("again", "other")
    commit(old, "g", 1)

    eventually(lambda: (values(new), new.committed_offsets("g")), equals=(["b", "c"], {("t", 0): 1}))
    expected = {
        'kbroker_mirror_lag{topic="t"} 0.0',
        'kbroker_mirror_stopped{topic="again"} 1.0',
        "kbroker_mirror_problems 1.0",
    }
    eventually(lambda: metrics(port), such_that=expected.issubset)
    eventually(lambda: "retention.bytes=123456" in run(new, "topic", "describe", "t").stdout)
    assert "t follows the cluster" in run(new, "topic", "describe", "t").stderr
    assert "created it again" in run(new, "topic", "describe", "again").stderr
    assert (["again", "t"], ["a", "b"]) == (sorted(new.topics()), values(new, "again"))
    assert "kbroker.mirror" not in run(new, "export").stdout
    new.delete_topic("again")
    eventually(lambda: values(new, "again"), equals=["other"], despite=KeyError)
    mirror.running[0].terminate()
    assert 128 + signal.SIGTERM == mirror.running[0].wait(LIMIT_S)


def test_a_cut_over_names_all_that_still_uses_the_source_and_opens_nothing(old, new, mirror, monkeypatch):
    for topic in "t", "open", "written":
        old.create_topic(topic)
    producer = transactional(old, "slow")
    begin(producer, ("open", "a"))
    with consumer(old, "billing") as member:
        join(member)
        refusal = mirror("promote", code=1).stderr
    assert "the group billing has members at the source" in refusal
    assert "the topic open has an open transaction" in refusal
    assert f"abort --topic open --partition 0 --start-offset 0 -b {old.bootstrap_servers}`" in refusal

    async def write_meanwhile(self, seconds):
        await asyncio.to_thread(old.produce, "written", "a")

    monkeypatch.setattr(following.Mirror, "sleep", write_meanwhile)
    assert "the topic written is still being written" in mirror("promote", "-t", "written", code=1).stderr
    assert "no topic that matches 'typo'" in mirror("promote", "-t", "t", "-t", "typo", code=1).stderr
    assert {"following"} == set(states(mirror).values())


def test_a_share_group_follows_the_source_backwards_although_its_start_offset_has_an_epoch(old, new, mirror):
    old.produce("t", *"abcd")
    start_share_group(old, "g", 3)
    mirror.follow()
    eventually(lambda: new.committed_offsets("g"), equals={("t", 0): 3})
    mirror.kill()
    start_share_group(old, "g", 1)

    mirror("promote")

    assert {("t", 0): 1} == new.committed_offsets("g")


def test_a_group_that_runs_or_is_ahead_at_the_target_keeps_its_offsets_and_must_be_excluded(old, new, mirror):
    old.produce(old.create_topic("t"), "a", "b", "c")
    mirror("follow", "--once")
    for group in "rehearsed", "early", "waiting":
        commit(old, group, 2)
    commit(new, "rehearsed", 3)

    with consumer(new, "early") as member:
        join(member)
        assert {"early": "in-use", "rehearsed": "ahead", "waiting": "behind"} == states(mirror, "group")
        said = mirror("promote", code=1).stderr
        assert {"t": "following"} == states(mirror)
        old.produce("t", "d")
        mirror("promote", *" ".join(re.findall(r"--exclude-group \w+", said)).split())

    assert ["a", "b", "c", "d"] == values(new)
    assert "the group rehearsed: in t-0 it is at 3 on the target and at 2 on the source" in said
    assert "the group early: it has members at the target" in said
    assert [3, None, 2] == [
        new.committed_offsets(each).get(("t", 0)) for each in ("rehearsed", "early", "waiting")
    ]


@pytest.mark.parametrize("subcommand", ["promote", "copy"])
def test_an_interrupted_promotion_is_finished_by_the_same_command(old, new, mirror, monkeypatch, subcommand):
    async def set_and_fail(*arguments, set_marks=marks.set_marks):
        await set_marks(*arguments)
        raise ClientError("interrupted")

    old.produce("t", "a")
    with monkeypatch.context() as patched:
        patched.setattr(marks, "set_marks", set_and_fail)
        mirror(subcommand, code=1)
    assert {"t": "closing"} == states(mirror)

    mirror(subcommand)

    assert 1 == new.produce("t", "b")[0].offset


def test_a_forced_promotion_keeps_a_commit_behind_an_open_transaction_and_lists_that_one(old, new, mirror):
    old.create_topic("t")
    first, second = transactional(old, "first"), transactional(old, "second")
    begin(first, ("t", "yes"))
    begin(second, ("t", "open"))
    first.commit_transaction(LIMIT_S)
    eventually(lambda: values(old), equals=["yes"])
    mirror("follow", "--once")
    old.kill()

    result = json.loads(run(new, "mirror", "promote", "--force", "-o", "json").stdout)

    new.produce("t", "after")
    assert ["yes", "after"] == values(new)
    assert [("t", 0, 1)] == [
        (each["topic"], each["partition"], each["first_offset"]) for each in result["torn"]
    ]


def test_a_copy_of_the_last_hour_opens_only_its_own_topics(old, new, mirror):
    for topic in "t", "idle", "table", "followed", "taken":
        old.create_topic(topic, config={"cleanup.policy": "compact"} if topic == "table" else {})
        old.produce(topic, "old", key="k", timestamp=int(time.time() - 7200) * 1000)
    old.produce("t", "recent")
    producer = transactional(old, "slow")
    begin(producer, ("t", "open"))
    new.produce("taken", "own")
    mirror("follow", "--once", "--topic", "followed")

    result = mirror("copy", "--since", "1h", code=1)

    assert result.stdout.startswith("open for writing: idle, t, table\nThese open transactions are aborted")
    assert "taken (left-out): the target's topic has records of its own" in result.stderr
    assert "following" == states(mirror)["followed"]
    assert [["recent"], [], ["old"], ["own"]] == [
        values(new, each) for each in ("t", "idle", "table", "taken")
    ]
    assert [4, 1, 1] == [new.produce(each, "new")[0].offset for each in ("t", "idle", "taken")]
    assert (
        "t is an earlier copy. If it is in production at the target, skip it with --exclude. "
        "Otherwise, to copy it again, delete it" in mirror("copy", "--topic", "t", code=1).stderr
    )


def test_a_long_one_time_copy_opens_a_topic_that_it_has_finished_early(old, new, mirror, monkeypatch):
    async def copy_and_write(self, ends, copy_to=following.Mirror.copy_to):
        await copy_to(self, ends)
        old.produce("t", "later")

    monkeypatch.setattr(reports, "ABANDONED_MS", 0)
    monkeypatch.setattr(following.Mirror, "copy_to", copy_and_write)
    old.produce("t", "a")

    assert "open for writing: t\n" == mirror("copy").stdout


def test_a_copy_begins_anew_with_a_warning_where_the_source_has_deleted_what_it_lacks(old, new, mirror):
    old.produce(old.create_topic("t"), "a")
    mirror("follow", "--once")
    old.produce("t", "b")
    old.produce("t", "c", "d")
    run(old, "topic", "delete-records", "t", "--before", 3)

    assert "offsets=1-2" in mirror("follow", "--once").stderr
    assert [(3, b"d")] == [(each.offset, each.value) for each in new.records("t")]


def test_partitions_that_crowd_each_other_out_of_a_fetch_all_arrive(old, new, mirror, monkeypatch):
    monkeypatch.setattr(copier, "FETCH_BYTES_MAX", 500)
    monkeypatch.setattr(copier, "FETCH_PARTITIONS_MAX", 3)
    old.create_topic("t", 5)
    for _ in range(2):
        for number in range(15):
            old.produce("t", "x" * 50 * number, partition=number % 5)

        mirror("follow", "--once", "--max-rate", 1)

        assert old.records("t", isolation="read_uncommitted") == new.records(
            "t", isolation="read_uncommitted"
        )


@pytest.mark.parametrize(
    ("later", "reason"), [([], "it ends at offset 1"), (["x", "y"], "other records at offset 1")]
)
def test_a_source_that_has_lost_its_tail_stops_that_topic_alone(old, new, mirror, tmp_path, later, reason):
    old.produce("t", "a")
    old.kill()
    shutil.copytree(old.data_dir, tmp_path / "earlier")
    old.start()
    old.produce("t", "b")
    mirror("follow", "--once")
    with Broker({"log.retention.ms": -1}, data_dir=tmp_path / "earlier") as shorter:
        mirror.origin = shorter.bootstrap_servers
        for each in later:
            shorter.produce("t", each)
        shorter.produce("sound", "c")

        assert reason in mirror("follow", "--once", code=1).stderr
        assert reason in mirror("promote", code=1).stderr

    assert (["a", "b"], ["c"]) == (values(new), values(new, "sound"))


def test_a_copy_that_has_missed_a_tombstone_is_stopped(old, new, mirror):
    old.produce(old.create_topic("t", config=COMPACTED | {"delete.retention.ms": 100}), "a", key="k")
    mirror("follow", "--once")
    old.produce("t", None, key="k")
    compact_away(old, b"k")

    said = mirror("follow", "--once", code=1).stderr

    assert "longer than delete.retention.ms=100" in said
    assert "raise that config at the source" in said
    run(old, "topic", "alter", "t", "--config", "delete.retention.ms=86400000")
    new.delete_topic("t")
    mirror("promote")
    assert {b"filler"} == {each.key for each in new.records("t")}


@pytest.mark.parametrize(("has_note", "state"), [(True, "following"), (False, "stopped")])
def test_a_copy_whose_last_batch_is_compacted_away_goes_on_only_by_its_note(
    old, new, mirror, has_note, state
):
    old.produce(old.create_topic("t", config=COMPACTED), "first", key="k")
    mirror("follow", "--once")
    eventually(lambda: old.produce("t", "later", key="k") and "first" not in values(old))
    if not has_note:
        run(new, "group", "delete", "kbroker-mirror")

    mirror("follow", "--once", code=0 if has_note else 1)

    assert ({"t": state}, has_note) == (states(mirror), "later" in values(new))


def test_a_wrong_address_is_refused_with_the_side_that_has_it(old, new, tmp_path, monkeypatch):
    def refusal(origin, target=new):
        return run(target, "mirror", "follow", "--once", "--from", origin, code=1).stderr

    monkeypatch.setenv("KBROKER_BOOTSTRAP", old.bootstrap_servers)
    nobody = SimpleNamespace(bootstrap_servers=f"127.0.0.1:{free_ports(1)[0]}")
    (tmp_path / "old.properties").write_text("client.id=a\n")

    assert "the source: nothing is listening" in refusal(nobody.bootstrap_servers)
    assert "the target: nothing is listening" in refusal(old.bootstrap_servers, nobody)
    assert "the same cluster" in refusal(new.bootstrap_servers)
    assert "does not specify a cluster" in refusal(tmp_path / "old.properties")
    assert all("not a file, a HOST:PORT" in refusal(each) for each in ("", tmp_path / "missing"))


def test_the_manuals_rights_suffice_and_each_missing_one_is_named_with_its_side(tmp_path, monkeypatch):
    def allow(broker, *words):
        run(broker, "acl", "allow", "anne", *words, "--sasl-user", "admin")

    def promote(code=1):
        return run(new, "mirror", "promote", "--from", file, "--sasl-user", "anne", code=code).stderr

    monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
    monkeypatch.setattr(promotion, "QUIET_SECONDS", 0)
    monkeypatch.setattr(following, "SETTLE_SECONDS", 0)
    file = tmp_path / "old.properties"
    options = AUTHORIZER | {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "kbroker.sasl.users": f"admin={PASSWORD},anne={PASSWORD}",
        "super.users": "User:admin",
        "kbroker.audit.log": "off",
    }
    with Broker(options) as old, Broker(options) as new:
        old.produce(old.create_topic("t"), "a")
        run(old, "consume", "t", "--group", "g", "--stop-at-end", "--sasl-user", "admin")
        login = f"bootstrap.servers={old.bootstrap_servers}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.username=anne\n"
        file.write_text(login)
        assert "sasl.jaas.config in the --from file" in promote(), "the target's password is not the source's"
        file.write_text(f"{login}sasl.password=wrong")
        assert f"the source: {old.bootstrap_servers} rejected the login" in promote()
        file.write_text(f"{login}sasl.password={PASSWORD}")
        allow(old, "describe", "--group", "*")
        for refusal, broker, *right in (
            ("hides it from this user", old, "describe,describe-configs", "--topic", "t"),
            ("the source: the mirror's user does not have READ", old, "read", "--topic", "t"),
            (
                "the target: Topic authorization failed",
                new,
                "create,read,alter,alter-configs",
                "--topic",
                "t",
            ),
            ("needs ALTER on the cluster", new, "alter", "--cluster"),
            ("the target: the mirror's user does not have WRITE", new, "write", "--topic", "t"),
            (
                "t (following): the target: Group authorization failed",
                new,
                "read",
                "--group",
                "kbroker-mirror",
            ),
            ("the group g: the target:", new, "read", "--group", "g"),
        ):
            assert refusal in promote()
            allow(broker, *right)

        said = promote(code=0)

        assert (["a"], {("t", 0): 1}) == (values(new), new.committed_offsets("g"))
        assert "this login might not be able to see all of the target's topics" in said
        assert "group cannot follow resets at the source" in said
        assert "the mirror's groups stay until they expire" in said


def test_wrong_options_are_usage_errors(mirror):
    assert "expected a number" in mirror("copy", "--max-rate", "nan", code=2).stderr
    assert "expected a time" in mirror("copy", "--since", "soon", code=2).stderr
    assert "either --from" in mirror("promote", "--force", code=2).stderr


def test_the_dry_run_refuses_a_running_group_at_the_end_of_a_lagging_copy(old, new, mirror):
    old.produce("t", "a", "b")
    commit(old, "early", 2)
    mirror("follow", "--once")
    old.produce("t", "c")
    commit(old, "early", 3)

    with consumer(new, "early") as member:
        join(member)
        for options in ["--dry-run"], []:
            assert (
                "the group early: it has members at the target" in mirror("promote", *options, code=1).stderr
            )

    mirror("promote", "--dry-run")
    mirror("promote")
    assert {("t", 0): 3} == new.committed_offsets("early")

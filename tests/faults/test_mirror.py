"""Two mirrors under transactions and compaction, while they and the brokers of both sides are killed.

A seed fixes the events and their order; the timing is real. Each topic must end equal to its source for a
read_committed reader, or be stopped for a reason that the run has given it.

Promotions are given up, interrupted and repeated, and groups go back or are deleted. Whenever an unforced promotion ends
with 0, the topic's records and all groups' offsets must equal the source's. An application reads one topic and writes
another at either cluster, and each of its inputs must then have its output, or still be unread. Mirrors are also paused
between the writes of a round, while groups move on.

KBROKER_MIRROR_SEEDS says how many seeds run (12). Those beyond 12 have single brokers, at a quarter of the CPU time. A
failed run leaves its seed, events, logs and traceback in a folder of .cache/failures, which its error names.
"""

import itertools
import json
import os
import re
import shutil
import signal
import tempfile
import time
import traceback
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from kbroker.client.errors import ClientError
from kbroker.errors import KafkaError
from kbroker.mirror import group_facts, promotion, promotion_record, reports
from tests.faults.invoicing import Invoicing
from tests.support.long import long_except
from tests.support.mirrors import (
    COMPACTED,
    QUICK_CLEANER,
    Mirrors,
    begin,
    commit,
    committed,
    run,
    transactional,
)
from tests.support.waiting import LIMIT_S, eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(600)]

KINDS = {"log": {}, "table": COMPACTED, "brief": COMPACTED | {"delete.retention.ms": 1000}}
GROUPS = ("billing", "audit", "search")
# These groups write nothing, and have offsets in the promoted topics of earlier events.
KEEP_OTHERS = ("--keep-group", ",".join(GROUPS))
SEEDS = int(os.environ.get("KBROKER_MIRROR_SEEDS", "12"))
FAILURES = Path(__file__).parents[2] / ".cache/failures"
STAGES = ("announce", "write", "confirm")
# The first mirror that comes to a stage with the offset that a file names takes that file, and stops itself.
PAUSING = """
import os, signal
from kbroker.mirror import following
from kbroker.mirror.offset_writer import OffsetWriter

def pausing(stage, work):
    async def paused(self, group, changes):
        for each in filter(None, changes.values()):
            taken = f"{folder}/paused-{{os.getpid()}}"
            try:
                os.rename(f"{folder}/{{stage}}-{{group.name}}-{{each.offset}}", taken)
            except FileNotFoundError:
                continue
            os.kill(os.getpid(), signal.SIGSTOP)
            try:
                return await work(self, group, changes)
            finally:
                os.remove(taken)
        return await work(self, group, changes)
    return paused

for stage in {stages}:
    setattr(OffsetWriter, stage, pausing(stage, getattr(OffsetWriter, stage)))
following.ROUND_SECONDS, following.PAUSE_TIMES = 1.0, 1
"""
# Mirrors write as before 0.19.0: without conditions, and each entry replaces the former one.
UNCONDITIONAL = """
from kbroker.mirror import conditional, offset_writer, written_offsets

async def confirm_only_rewinds(self, group, changes, confirm=offset_writer.OffsetWriter.confirm):
    if any(not each or (at in group.offsets and each.offset < group.offsets[at].offset) for at, each in changes.items()):
        await confirm(self, group, changes)

conditional.replace = lambda target, group, _, changes, is_share=False: conditional.overwrite(
    target, group, changes, is_share=is_share
)
written_offsets.Written.after = lambda self, *_: self
offset_writer.OffsetWriter.confirm = confirm_only_rewinds
"""
# Code that takes one safeguard out of the mirrors, by the event that must show it.
DEFECTS = {
    "force_behind_open_transaction": "from kbroker.mirror import side; side.ISOLATION = 1",
    "lose_tail": "from kbroker.mirror import batches; batches.is_same = lambda *_: True",
    "stay_away": "from kbroker.mirror import batches; batches.may_have_missed = lambda *_, **__: 0",
}


@dataclass
class Topic:
    name: str
    kind: str
    true_reasons: list[str] = field(default_factory=list)


class Run:
    """One topic of each kind is written at a time. A new one replaces it once it is stopped or promoted."""

    def __init__(self, seed, old, new, mirrors, folder):
        self.random, self.old, self.new, self.mirrors, self.folder = Random(seed), old, new, mirrors, folder
        self.numbers = itertools.count()
        self.producers = [transactional(old, f"producer-{each}") for each in range(2)]
        self.open = {}  # by the producer's index: whether its transaction will commit
        self.topics = {}
        self.deleted = set()  # at the target, after a promotion
        self.events = []
        for kind in KINDS:
            self.replace(kind)

    def play(self, only=None):
        rare = [
            self.lose_tail,
            self.stay_away,
            self.force_behind_open_transaction,
            self.force_at_once,
            self.delete_head,
            self.give_up_promotion,
            self.interrupt_promotion,
            self.take_groups_back,
            self.consume_at_target,
            self.move_application,
            self.pause_during_rewind,
            self.random.choice((self.pause_during_promotion, self.pause_during_consumption)),
        ]
        events = rare + [self.kill_mirror, self.kill_source, self.kill_target] * 2
        self.random.shuffle(events)
        self.start_mirrors()
        self.wait_for(self.topics["log"])
        for event in [getattr(self, only)] if only else events:
            self.note(event.__name__)
            self.write()
            event()
            self.start_mirrors()
        self.end_transactions()
        for topic in self.topics.values():
            self.wait_for(topic)

    def note(self, words):
        self.events.append(f"{time.strftime('%H:%M:%S')} {words}")
        print(self.events[-1])

    def start_mirrors(self):
        """Replace those that were killed, and those that found no broker at their start."""
        for ended in [each for each in self.mirrors.running if each.poll() is not None]:
            self.mirrors.kill(ended)
        while len(self.mirrors.running) < 2:
            self.mirrors.follow()

    def replace(self, kind):
        name = self.old.create_topic(f"{kind}-{next(self.numbers)}", 2, KINDS[kind])
        self.topics[kind] = Topic(name, kind, ["delete.retention.ms"] * (kind == "brief"))

    def record(self, fate):
        random = self.random
        value = None if random.random() < 0.2 else f"{fate}-{next(self.numbers)}"
        return (
            random.choice(list(self.topics.values())).name,
            value,
            f"k{random.randrange(6)}",
            random.randrange(2),
        )

    def write(self):
        for _ in range(self.random.randrange(4, 12)):
            topic, value, key, partition = self.record("plain")
            self.old.produce(topic, value, key=key, partition=partition)
            if (index := self.random.randrange(2)) in self.open:
                self.end_transactions(index)
            else:
                commits = self.open[index] = self.random.random() < 0.6
                begin(
                    self.producers[index],
                    *(self.record("committed" if commits else "aborted") for _ in range(4)),
                )
        self.move_group(self.random.choice(GROUPS))
        time.sleep(self.random.uniform(0, 0.1))

    def move_group(self, group):
        """Commit any offset in the log, so that the group goes back about as often as forward."""
        name = self.topics["log"].name
        [last] = self.old.produce(name, "read", partition=0)
        commit(self.old, group, self.random.randrange(last.offset + 2), name)

    def end_transactions(self, *indexes):
        for index in indexes or list(self.open):
            producer = self.producers[index]
            (producer.commit_transaction if self.open.pop(index) else producer.abort_transaction)(LIMIT_S)

    def contents(self, cluster, topic):
        """Return what a reader makes of a topic: its records, or the last one of each key."""
        records = committed(cluster, topic.name)
        if topic.kind == "log":
            return records
        return {
            key: each
            for key, each in {(each.partition, each.key): each for each in records}.items()
            if each.value
        }

    def wait_for(self, topic):
        """Wait until a copy equals its source or is stopped. Tell whether it still follows."""

        def outcome():
            self.start_mirrors()
            row = self.mirrors.status()[topic.name]
            if row["state"] == "stopped":  # `status` may know it first, but a mirror must stop the copy
                alone = run(self.new, "mirror", "status", "--topic", topic.name, "-o", "json")
                [row] = json.loads(alone.stdout)["topics"]
            is_equal = row["lag"] == 0 and self.contents(self.old, topic) == self.contents(self.new, topic)
            return row if is_equal or row["state"] == "stopped" else time.sleep(0.5)

        row = eventually(outcome, f"a true copy of {topic.name}", despite=(KeyError, KafkaError))
        if row["state"] == "stopped":
            assert any(each in row["reason"] for each in topic.true_reasons), row
            self.check_nothing_aborted_is_read(topic)
            self.replace(topic.kind)
        return row["state"] != "stopped"

    def caught_up(self, kind):
        """Return a topic whose copy has a record with the key `marked`, and all before it."""
        for _ in range(10):
            topic = self.topics[kind]
            self.old.produce(topic.name, "marked", key="marked", partition=0)
            if self.wait_for(topic):
                return topic
        raise AssertionError(f"each topic of the kind {kind} is stopped")

    def check_nothing_aborted_is_read(self, topic):
        assert [] == [each for each in committed(self.new, topic.name) if b"aborted" in (each.value or b"")]

    def kill_mirror(self):
        self.mirrors.kill(*self.mirrors.running[: self.random.randrange(1, 3)])

    def kill_source(self):
        self.old.kill(self.random.randrange(len(self.old.brokers)))
        self.old.start()

    def kill_target(self):
        self.new.kill(self.random.randrange(len(self.new.brokers)))
        self.write()
        self.new.start()

    def delete_head(self):
        run(
            self.old,
            "topic",
            "delete-records",
            self.topics["log"].name,
            "--before",
            self.random.choice(("end", "-2")),
        )

    def lose_tail(self):
        """Take the source back to an earlier state of its disks, and write other records at the copied offsets."""
        self.end_transactions()
        for topic in self.topics.values():  # no marker may be under way, or it would be written twice
            [last] = self.old.produce(topic.name, "last", key="last", partition=0)
            eventually(lambda name=topic.name, last=last: last in committed(self.old, name))
        # A completed state is listed before it is written. The answer to a new producer waits for the disk.
        self.producers = [transactional(self.old, f"producer-{each}") for each in range(2)]
        self.old.kill()
        for broker in self.old.brokers:
            shutil.copytree(broker.data_dir, self.folder / f"disk-{broker.id}")
        self.old.start()
        topic = self.caught_up(self.random.choice(("log", "table")))
        self.mirrors.kill()
        self.old.kill()
        for broker in self.old.brokers:
            shutil.rmtree(broker.data_dir)
            shutil.move(self.folder / f"disk-{broker.id}", broker.data_dir)
        self.old.start()
        for number in range(2):
            self.old.produce(topic.name, "other", key=f"other-{number}", partition=0)
        topic.true_reasons.append("the source has other records")
        self.wait_for(topic)

    def stay_away(self):
        """Keep the mirrors away until the source has dropped a tombstone."""

        def keys():
            self.old.produce(topic.name, "filler", key="filler", partition=0)
            time.sleep(0.05)
            return {each.key for each in self.old.records(topic.name, isolation="read_uncommitted")}

        topic = self.caught_up("brief")
        self.mirrors.kill()
        self.old.produce(topic.name, None, key="marked", partition=0)
        self.write()
        self.end_transactions()
        eventually(keys, such_that=lambda found: b"marked" not in found)
        self.wait_for(topic)

    def offsets(self, cluster):
        name = self.topics["log"].name
        return {group: cluster.committed_offsets(group).get((name, 0)) for group in GROUPS}

    def wait_for_groups(self):
        def have_followed():
            self.start_mirrors()
            return self.offsets(self.old) == self.offsets(self.new)

        eventually(have_followed, "the source's offsets at the target", pause_s=0.2, despite=KafkaError)

    def promote(self, *, is_repeated=False):
        """Try an unforced promotion of the log, check it if it ends with 0, and return its output."""
        name = self.topics["log"].name
        result = self.mirrors("promote", "--topic", name, code=None)
        if f"a second promotion of {name}," in result.stderr:
            assert name in self.deleted, "a first promotion that needs a choice"
            result = self.mirrors("promote", "--topic", name, *KEEP_OTHERS, code=None)
        if result.exit_code == 0:
            assert self.old.records(name, isolation="read_uncommitted") == self.new.records(
                name, isolation="read_uncommitted"
            ), "a promotion with other records"
            assert committed(self.old, name) == committed(self.new, name), "a promotion with other records"
            theirs, ours = self.offsets(self.old), self.offsets(self.new)
            if is_repeated:  # a rewind also leaves a group at the start where the source has no offset
                described = json.loads(run(self.new, "topic", "describe", name, "-o", "json").stdout)
                unread = range(described["partitions"][0]["earliest"] + 1)
                theirs |= {
                    each: ours[each] for each in GROUPS if theirs[each] is None and ours[each] in unread
                }
            assert theirs == ours, "a promotion with other offsets"
        return "succeeded" if result.exit_code == 0 else result.stderr

    def cut_over(self):
        self.end_transactions()
        eventually(self.promote, equals="succeeded", pause_s=0.2)

    def go_back_and_try_again(self):
        """Use the source again, with a promotion after each step. Then follow the advice of their refusals."""
        name, random = self.topics["log"].name, self.random
        steps = [
            lambda group: commit(self.old, group, random.randrange(3), name),
            lambda group: run(self.old, "group", "delete", group, code=None),
            lambda _: self.old.produce(name, "back at the source", partition=random.randrange(2)),
        ]
        for step in random.sample(steps, len(steps)):
            step(random.choice(GROUPS))
            self.promote(is_repeated=True)
        self.new.delete_topic(name)
        self.deleted.add(name)
        self.cut_over()
        self.replace("log")

    def give_up_promotion(self):
        self.cut_over()
        self.go_back_and_try_again()

    def interrupt_promotion(self):
        async def close_and_fail(*arguments, set_marks=promotion.marks.set_marks):
            await set_marks(*arguments)
            raise ClientError("interrupted")

        self.end_transactions()
        with patch.object(promotion.marks, "set_marks", close_and_fail):
            eventually(self.promote, such_that=lambda said: "interrupted" in said, pause_s=0.2)
        self.go_back_and_try_again()

    def take_groups_back(self):
        """Rewind one group and delete another, while some mirrors or all are away."""
        topic = self.caught_up("log")
        rewound, deleted = self.random.sample(GROUPS, 2)
        [last] = self.old.produce(topic.name, "read", partition=0)
        for group in rewound, deleted:
            commit(self.old, group, last.offset + 1, topic.name)
        self.wait_for_groups()
        self.kill_mirror()
        commit(self.old, rewound, self.random.randrange(last.offset + 1), topic.name)
        run(self.old, "group", "delete", deleted)
        if self.random.random() < 0.5:
            self.wait_for_groups()
        self.cut_over()
        self.replace("log")

    def consume_at_target(self):
        """Let a consumer at the target overtake its group, which no mirror and no promotion may undo."""
        self.end_transactions()
        topic, group = self.caught_up("log"), self.random.choice(GROUPS)
        commit(self.old, group, 0, topic.name)
        self.wait_for_groups()
        run(self.new, "consume", topic.name, "--group", group, "--from", "beginning", "--stop-at-end")
        reached = self.offsets(self.new)[group]
        eventually(self.promote, such_that=lambda said: f"--exclude-group {group}" in said, pause_s=0.2)
        assert 0 < reached == self.offsets(self.new)[group]
        run(self.new, "group", "delete", group)
        self.cut_over()
        self.replace("log")

    def paused_before(self, stage, group):
        """Move a group forward, and return the mirror that has stopped before this stage, and the group's offset."""
        name = self.caught_up("log").name
        last = self.old.produce(name, "read", "read", "unread", partition=0)[-1].offset
        self.note(f"a mirror is to stop before `{stage}` of {group} at {last}")
        (self.folder / f"{stage}-{group}-{last}").touch()
        commit(self.old, group, last, name)

        def stopped():
            self.start_mirrors()
            return next((each for each in self.mirrors.running if self.pause_file(each).exists()), None)

        mirror = eventually(stopped, "a paused mirror", pause_s=0.1)
        os.waitpid(mirror.pid, os.WUNTRACED)
        return mirror, last

    def pause_file(self, mirror):
        return self.folder / f"paused-{mirror.pid}"

    def resume(self, mirror):
        mirror.send_signal(signal.SIGCONT)
        eventually(lambda: not self.pause_file(mirror).exists(), "the end of the paused stage")

    def rewind_behind(self, stage):
        """Rewind a group while a mirror stands still with its former offset, which the target then lacks."""
        group = self.random.choice(GROUPS)
        mirror, offset = self.paused_before(stage, group)
        commit(self.old, group, self.random.randrange(offset), self.topics["log"].name)
        self.wait_for_groups()
        return mirror

    def pause_during_rewind(self):
        for stage in "write", self.random.choice(STAGES):
            mirror = self.rewind_behind(stage)
            self.resume(mirror)
            if self.random.random() < 0.3:
                self.mirrors.kill(mirror)
            self.wait_for_groups()

    def pause_during_promotion(self):
        mirror = self.rewind_behind("write")
        self.cut_over()
        self.resume(mirror)
        assert self.offsets(self.old) == self.offsets(self.new), "a mirror's write after the promotion"
        self.replace("log")

    def pause_during_consumption(self):
        group = self.random.choice(GROUPS)
        mirror, offset = self.paused_before("write", group)
        self.wait_for_groups()
        commit(self.new, group, offset + 1, self.topics["log"].name)
        self.resume(mirror)
        assert offset + 1 == self.offsets(self.new)[group], "a mirror has lowered a consumer's commit"
        run(self.new, "group", "delete", group)
        self.wait_for_groups()

    def move_application(self):
        """Move an application to the target, and go back three times.

        The first time, it works on the backlog of one partition in both clusters, so that its input stays the same. The
        second time, only its output changes at the source.
        """
        random, application = self.random, Invoicing(self.old, next(self.numbers))
        partitions = itertools.chain([[0]] * 3, iter(lambda: [random.randrange(2)], None)).__next__
        steps = {
            "works": lambda: application.work(self.old, random.randrange(1, 4), partitions()),
            "gets orders": lambda: application.order(random.randrange(1, 4)),
            "gets another writer": lambda: self.old.produce(application.output, "by hand"),
            "is rewound": lambda: application.rewind(self.old),
        }
        application.order(60)
        application.work(self.old, random.randrange(2, 6), partitions())
        self.follow_the_guide(application)
        for at_source in (
            ["works"],
            ["gets another writer"],
            random.sample(list(steps), random.randrange(1, 4)),
        ):
            application.work(self.new, random.randrange(5, 10), partitions())
            for step in at_source:
                self.note(f"back at the source, the application {step}")
                steps[step]()
            self.follow_the_guide(application)
        application.work(self.new)
        assert [] == application.without_output(self.new), "orders without an invoice"
        for cluster in self.old, self.new:
            for name in application.topics:
                cluster.delete_topic(name)

    def follow_the_guide(self, application):
        """Promote an application's topics, and do what each refusal says. The user rewinds no group unasked."""
        choice, is_output_deleted = [], False

        def attempt():
            nonlocal choice, is_output_deleted
            topics = ",".join(application.topics)
            result = self.mirrors("promote", "--topic", topics, *choice, *KEEP_OTHERS, code=None)
            self.note(f"promote {' '.join(choice)}: {result.output}")
            if deleted := re.findall(
                r"the topic (\S+) \(promoted\): (?:the source has|it was recreated)", result.stderr
            ):
                for name in deleted:
                    self.new.delete_topic(name)
                is_output_deleted |= application.output in deleted
            elif f"the group {application.group}: in " in result.stderr:
                may_keep = not is_output_deleted and self.random.random() < 0.5
                choice = ["--keep-group" if may_keep else "--rewind-group", application.group]
            return result.exit_code

        eventually(attempt, "the application's promotion", equals=0, pause_s=0.2)
        assert [] == application.skipped(self.new), "a promotion with skipped orders"
        self.mirrors("status", "--check", "--topic", ",".join(application.topics))

    def force_behind_open_transaction(self):
        self.end_transactions()
        topic = self.topics["log"]
        for index, producer in enumerate(self.producers):
            self.open[index] = not index
            begin(producer, (topic.name, "aborted" if index else "decided", "k", 0))
        self.end_transactions(0)
        eventually(lambda: b"decided" in [each.value for each in committed(self.old, topic.name)])
        self.wait_for(topic)
        self.force(topic, committed(self.old, topic.name))

    def force_at_once(self):
        topic = self.caught_up("log")
        self.write()
        self.force(topic, committed(self.new, topic.name))

    def force(self, topic, read_before):
        run(self.new, "mirror", "promote", "--force", "--topic", topic.name)
        written = [self.new.produce(topic.name, "new", partition=each)[0] for each in range(2)]
        found = committed(self.new, topic.name)
        assert [] == [each for each in read_before + written if each not in found]
        self.check_nothing_aborted_is_read(topic)
        self.replace(topic.kind)


def play(new_cluster, folder, seed, brokers, defect="", *, only=None, failures=None):
    """Play all events of a seed, or only one. A failure's evidence goes below `failures`, or else below `folder`."""
    options = QUICK_CLEANER | {"transaction.state.log.num.partitions": 2}
    clusters = {name: new_cluster(brokers, options) for name in ("source", "target")}
    logs, events = {}, []

    def read_logs():
        for name, cluster in clusters.items():
            logs.update({f"{name}-{each.id}.log": each.log() for each in cluster.brokers})
        return logs.values()

    try:
        old, new = (each.start() for each in clusters.values())
        prelude = defect + PAUSING.format(folder=folder, stages=STAGES)
        with (
            Mirrors(old.bootstrap_servers, new, folder, prelude) as mirrors,
            patch.object(promotion, "QUIET_SECONDS", 0.2),
        ):
            played = Run(seed, old, new, mirrors, folder)
            events = played.events
            played.play(only)
        assert not any("Traceback" in each for each in read_logs()), "a traceback in a broker's log"
    except BaseException as error:  # pytest's time limit is no Exception
        read_logs()
        logs |= {each.name: each.read_text() for each in folder.glob("mirrors.log")}
        logs |= {"events.txt": "\n".join(events), "traceback.txt": traceback.format_exc()}
        (failures or folder).mkdir(parents=True, exist_ok=True)
        kept = Path(tempfile.mkdtemp(prefix=f"mirror-seed-{seed}-brokers-{brokers}-", dir=failures or folder))
        for name, text in logs.items():
            (kept / name).write_text(text)
        error.add_note(f"seed {seed}: the events, the logs and the traceback are in {kept}")
        raise


@pytest.mark.parametrize(
    ("seed", "brokers"),
    long_except([(seed, 3 if seed % 2 and seed < 12 else 1) for seed in range(SEEDS)], (0, 1)),
)
def test_each_copy_ends_equal_to_its_source_or_is_stopped_for_a_true_reason(
    new_cluster, tmp_path, seed, brokers
):
    play(new_cluster, tmp_path, seed, brokers, failures=FAILURES)


@pytest.mark.long
def test_the_run_finds_a_promotion_that_forgets_an_earlier_one_and_keeps_its_evidence(
    new_cluster, tmp_path, monkeypatch
):
    monkeypatch.setattr(promotion_record, "promoted_before", lambda *_: [])

    with pytest.raises(AssertionError, match="a promotion with skipped orders"):
        play(new_cluster, tmp_path, 0, 1, only="move_application")

    [kept] = tmp_path.glob("mirror-seed-0-*")
    assert "skipped orders" in (kept / "traceback.txt").read_text()
    assert all(
        (kept / each).read_text() for each in ("events.txt", "mirrors.log", "source-0.log", "target-0.log")
    )


@pytest.mark.long
@pytest.mark.parametrize(
    ("event", "found"),
    [
        ("pause_during_rewind", "the source's offsets at the target"),
        ("pause_during_promotion", "write after the promotion"),
        ("pause_during_consumption", "lowered a consumer's commit"),
    ],
)
def test_the_run_finds_mirrors_that_write_without_conditions(new_cluster, tmp_path, event, found):
    with pytest.raises(AssertionError, match=found):
        play(new_cluster, tmp_path, 0, 1, UNCONDITIONAL, only=event)


@pytest.mark.long
@pytest.mark.parametrize("event", DEFECTS)
def test_the_run_finds_a_mirror_that_lacks_a_safeguard(new_cluster, tmp_path, event):
    with pytest.raises(AssertionError, match="a true copy of") as failure:
        play(new_cluster, tmp_path, 0, 1, DEFECTS[event], only=event)

    assert event in [each.name for each in failure.traceback]


def report_without_comparing(name, facts, extents):
    return reports.TopicReport(name, facts.verdict.state, 0, "")


@pytest.mark.long
@pytest.mark.parametrize(
    ("module", "name", "judge", "found"),
    [
        (reports, "_after_promotion", report_without_comparing, "other records"),
        (group_facts, "_in_promoted", lambda *_: [group_facts.Position.EQUAL], "other offsets"),
    ],
    ids=["records", "offsets"],
)
def test_the_run_finds_a_promotion_that_does_not_compare(
    new_cluster, tmp_path, monkeypatch, module, name, judge, found
):
    monkeypatch.setattr(module, name, judge)

    def search():
        for seed in range(5):  # a refused topic hides the groups, so the order of the steps matters
            (folder := tmp_path / str(seed)).mkdir()
            play(new_cluster, folder, seed, 1, only="give_up_promotion")

    with pytest.raises(AssertionError, match=f"a promotion with {found}"):
        search()

"""Two mirrors under transactions and compaction, while they and the brokers of both sides are killed.

A seed fixes the events and their order; the timing is real. Each topic must end equal to its source for a
read_committed reader, or be stopped for a reason that the run has given it.

Promotions are given up, interrupted and repeated, and groups go back or are deleted. Whenever an unforced promotion ends
with 0, the topic's records and all groups' offsets must equal the source's.
"""

import itertools
import json
import shutil
import time
from dataclasses import dataclass, field
from random import Random
from unittest.mock import patch

import pytest

from kbroker.client.errors import ClientError
from kbroker.errors import KafkaError
from kbroker.mirror import offsets, promotion, reports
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
        for kind in KINDS:
            self.replace(kind)

    def play(self):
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
        ]
        events = rare + [self.kill_mirror, self.kill_source, self.kill_target] * 2
        self.random.shuffle(events)
        self.start_mirrors()
        self.wait_for(self.topics["log"])
        for event in events:
            print(event.__name__)
            self.write()
            event()
            self.start_mirrors()
        self.end_transactions()
        for topic in self.topics.values():
            self.wait_for(topic)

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
        eventually(lambda: "Prepare" not in run(self.old, "transaction", "list").stdout)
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
            return {each.key for each in self.old.records(topic.name)}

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

    def promote(self):
        """Try an unforced promotion of the log, check it if it ends with 0, and return its output."""
        name = self.topics["log"].name
        result = self.mirrors("promote", "--topic", name, code=None)
        if result.exit_code == 0:
            assert self.old.records(name) == self.new.records(name), "a promotion with other records"
            assert committed(self.old, name) == committed(self.new, name), "a promotion with other records"
            assert self.offsets(self.old) == self.offsets(self.new), "a promotion with other offsets"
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
            self.promote()
        self.new.delete_topic(name)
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


def play(new_cluster, folder, seed, brokers, defect=""):
    options = QUICK_CLEANER | {"transaction.state.log.num.partitions": 2}
    old, new = (new_cluster(brokers, options).start() for _ in range(2))
    with (
        Mirrors(old.bootstrap_servers, new, folder, defect) as mirrors,
        patch.object(promotion, "QUIET_SECONDS", 0.2),
    ):
        Run(seed, old, new, mirrors, folder).play()


@pytest.mark.parametrize(
    ("seed", "brokers"), long_except([(seed, 3 if seed % 2 else 1) for seed in range(12)], (0, 1))
)
def test_each_copy_ends_equal_to_its_source_or_is_stopped_for_a_true_reason(
    new_cluster, tmp_path, seed, brokers
):
    play(new_cluster, tmp_path, seed, brokers)


@pytest.mark.long
@pytest.mark.parametrize("event", DEFECTS)
def test_the_run_finds_a_mirror_that_lacks_a_safeguard(new_cluster, tmp_path, event):
    with pytest.raises(AssertionError, match="a true copy of") as failure:
        play(new_cluster, tmp_path, 0, 1, DEFECTS[event])

    assert event in [each.name for each in failure.traceback]


@pytest.mark.long
@pytest.mark.parametrize(
    ("module", "verdict", "found"),
    [(reports, (0, ""), "other records"), (offsets, ("copied", ""), "other offsets")],
    ids=["records", "offsets"],
)
def test_the_run_finds_a_promotion_that_does_not_compare(
    new_cluster, tmp_path, monkeypatch, module, verdict, found
):
    monkeypatch.setattr(module, "_after_promotion", lambda *_: verdict)

    with pytest.raises(AssertionError, match=f"a promotion with {found}"):
        play(new_cluster, tmp_path, 0, 1)

"""`Cutter`: asks all leaders for their watermarks, in the order that makes them one consistent cut (rules B2).

While the watermarks of `__transaction_state` are held, no transaction begins, grows or is decided. Offsets of groups
and share states are marked before the records that they refer to. Knows no bucket.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from kbroker.bucket.layout import Key
from kbroker.bucket.leader import STAGES, is_left_out
from kbroker.bucket.methods import RELEASE, TAKE_MARKS, Mark, Marks, Release, Released, Stage, TakeMarks
from kbroker.bucket.waits import answers
from kbroker.cluster import restored_state, snapshot
from kbroker.cluster.log import ReplicatedLog
from kbroker.config import Settings
from kbroker.config.topic_state import state_of
from kbroker.cooperative import Steps, sleep
from kbroker.coordination.calls import Calls
from kbroker.model import NO_BROKER, BrokerId
from kbroker.seams import Clock, Random

# A cut that a change of leaders or a slow broker has spoiled is taken again, so many times in all.
TRIES_MAX = 3
RETRY_SECONDS = 0.25


@dataclass(slots=True)
class Cut:
    """The marks of all partitions of the cluster's state, or why a partition has none."""

    id: bytes
    time_ms: int
    began: float
    marks: dict[Key, tuple[BrokerId, Mark]] = field(default_factory=dict)
    lacks: dict[Key, str] = field(default_factory=dict)
    refusals: dict[BrokerId, str] = field(default_factory=dict)
    brokers: list[BrokerId] = field(default_factory=list)  # those that were asked
    flaw: str = ""  # why the marks may not fit together
    state: bytes = b""  # the cluster's, after the last mark
    names: dict[Key, str] = field(default_factory=dict)  # of the partitions' topics


class Cutter:
    """Takes cuts for the controller."""

    def __init__(
        self,
        url: str,
        *,
        settings: Settings,
        cluster: ReplicatedLog,
        calls: Calls,
        clock: Clock,
        random: Random,
    ) -> None:
        self._url = url
        self._settings = settings
        self._cluster = cluster
        self._state = cluster.state
        self._calls = calls
        self._clock = clock
        self._random = random
        self._snapshot = -1, b""  # with the index of the cluster's log

    def look(self) -> Steps[Cut]:
        """Return the watermarks in any order, without holding anything up."""
        cut = self._new_cut({})
        yield from self._take_marks(cut, Stage.LOOK)
        yield from self._judge(cut)
        return cut

    def cut(self, look: Cut) -> Steps[Cut]:
        """Return a cut, a consistent one if it can be had. Transactions do not wait for brokers that failed the look."""
        for tries in range(1, TRIES_MAX + 1):
            cut = yield from self._try(look)
            if tries == TRIES_MAX or (not cut.flaw and cut.lacks.keys() <= look.lacks.keys()):
                break
            yield sleep(self._clock, RETRY_SECONDS * tries)
            look = yield from self.look()
        return cut

    def _try(self, look: Cut) -> Steps[Cut]:
        cut = self._new_cut(look.refusals)
        before = {topic.id: topic.name for topic in self._state.topics.values()}
        for stage in (Stage.TRANSACTIONS, Stage.GROUPS, Stage.SHARES, Stage.RECORDS):
            yield from self._take_marks(cut, stage)
        released = yield answers(self._calls, RELEASE, dict.fromkeys(cut.brokers, Release(cut.id)))
        holders = {
            broker
            for broker, mark in cut.marks.values()
            if STAGES.get(before.get(mark.topic_id, "")) is Stage.TRANSACTIONS
        }
        for broker in sorted(holders):
            if (refusal := _refusal(released[broker])) is not None:
                cut.flaw = f"broker {broker} {refusal}"
        yield self._cluster.barrier  # rule B2e: a leader that was replaced may have named an old watermark
        now = self._state.topics_by_id
        if before.keys() - now.keys() or any(
            each.name in STAGES for id, each in now.items() if id not in before
        ):
            cut.flaw = "a topic was deleted, or an internal one created, during the cut"
        yield from self._judge(cut)
        return cut

    def _new_cut(self, refusals: dict[BrokerId, str]) -> Cut:
        id = self._random.getrandbits(128).to_bytes(16, "big")
        brokers = [BrokerId(each) for each in self._state.unfenced if each not in refusals]
        return Cut(
            id, self._clock.wall_ms(), self._clock.monotonic(), refusals=dict(refusals), brokers=brokers
        )

    def _take_marks(self, cut: Cut, stage: Stage) -> Steps[None]:
        asked = [each for each in cut.brokers if each not in cut.refusals]
        found = yield answers(
            self._calls, TAKE_MARKS, dict.fromkeys(asked, TakeMarks(self._url, cut.id, stage))
        )
        for broker in asked:
            if (refusal := _refusal(found[broker])) is not None:
                cut.refusals[broker] = refusal
                continue
            for mark in found[broker].marks:
                other = cut.marks.get(mark.key)
                if other is None or other[1].leader_epoch < mark.leader_epoch:
                    cut.marks[mark.key] = broker, mark

    def _judge(self, cut: Cut) -> Steps[None]:
        """Keep the marks of the leaders in the present state, and note what the other partitions lack."""
        state, marks = self._state, cut.marks
        cut.marks, cut.state = {}, self._state_bytes()
        views = [
            (topic, [(each.leader, each.leader_epoch) for each in topic.partitions])
            for topic in state.topics.values()
            if state_of(state.topic_config(topic.name)).is_backed_up
        ]
        left_out = {topic.id for topic, _ in views if is_left_out(topic, state, self._settings)}
        for topic, leaders in views:
            for index, (leader, epoch) in enumerate(leaders):
                key = topic.id, index
                cut.names[key], found = topic.name, marks.get(key)
                if (
                    found is not None
                    and found[1].leader_epoch == epoch
                    and found[1].is_left_out == (topic.id in left_out)
                ):
                    cut.marks[key] = found
                elif leader == NO_BROKER:
                    cut.lacks[key] = "it has no leader"
                else:
                    cut.lacks[key] = (
                        f"broker {leader} {cut.refusals.get(leader, 'cannot tell what is committed')}"
                    )
                yield 1

    def _state_bytes(self) -> bytes:
        index = self._cluster.status.index
        if index != self._snapshot[0]:
            self._snapshot = (
                index,
                snapshot.encode(restored_state.for_point(self._state.saved(), self._settings)),
            )
        return self._snapshot[1]


def _refusal(answer: Marks | Released | None) -> str | None:
    return "does not answer" if answer is None else answer.refusal or None

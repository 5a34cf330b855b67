"""`Run` resends a share group's failed records, or previews that, as an ordinary client.

A *job* is a record that the group failed to process, and a *letter* is its dead letter. A *receipt* is a record in a
compacted topic, which shows that a job was resent.

Stages
------
1. Read the group's letters up to the present end of its dead-letter topic, and keep a stub of each chosen one. A job that
   fails again gets its letter after that end, under its new offset, so it waits for the next run.
2. Take the group's transactional id. That fences a run that is under way, and aborts its open transaction.
3. Read the receipts. Commit an interrupted run's receipts for jobs that the group has or may have received. Delete its
   other receipts while the log still shows that their jobs are missing, and delete obsolete receipts.
4. Read the originals in the order of their offsets, and let the `Judge` decide on each letter.
5. Send the jobs in rounds. A round is one transaction: first the receipts, then the jobs.
6. Read this run's receipts back.

A preview performs only the reads of stages 1, 3 and 4.

Invariants
----------
- A job is written only after its receipt, and only by the one producer that has read all earlier receipts.
- Only partitions that the group reads are read or written, whatever a letter says. `trust` has that check.
- A record counts as gone only if its partition's leader has answered.
"""

from __future__ import annotations

import math
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing
from typing import NamedTuple

from kbroker.client.admin import topic_changes, topics_and_configs
from kbroker.client.admin.topic_description import cleanup_policy
from kbroker.client.admin.topics_and_configs import LATEST
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.producing.transactional_producer import Fenced, TransactionalProducer
from kbroker.client.progress.dead_letters import OfGroup, Original, letter_of
from kbroker.client.resending import receipts
from kbroker.client.resending.jobs import Choice, Judge, Outcome, Stub
from kbroker.client.resending.lookups import Records, groups_reading
from kbroker.client.resending.receipts import Key, Receipts, Sending
from kbroker.client.resending.report import Report
from kbroker.client.resending.trust import Targets, is_committed, required_dead_letters
from kbroker.client.search.browsing import Browser, Entry
from kbroker.client.tasks import all_of, each_result
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol import compression
from kbroker.text.sizes import counted

# A resend transaction takes no more records once it reaches this record count or size. The records are held in memory,
# and read_committed consumers wait until the transaction ends.
ROUND_JOBS_MAX, ROUND_BYTES_MAX = 1000, 4 << 20
# Resending fails if the group has more dead letters than this. The limit bounds memory, because each dead letter and its
# entry in `Receipts` need up to a kilobyte.
LETTERS_MAX = 1_000_000


class Job(NamedTuple):
    """A failed record that is to be resent."""

    key: Key
    outcome: Outcome
    letter: Stub
    entry: Entry  # the original record, or the dead letter without its headers
    tp: PartitionKey


class Run:
    """One resend of a share group's failed records, or a preview of it.

    `report` has the result, including the transactions committed before an error.
    """

    def __init__(self, cluster: Cluster, group: str, choice: Choice, *, now_ms: Callable[[], int]) -> None:
        self.report = Report()
        self._cluster, self._group, self._choice, self._now_ms = cluster, group, choice, now_ms
        self._topic = receipts.topic_of(group)
        self._producer = TransactionalProducer(cluster, self._topic)
        # Every failed record that has dead letters, with those of its dead letters that `choice` selects.
        self._letters: dict[Original, list[Stub]] = {}
        self._replicas = topic_changes.DEFAULTS  # the dead-letter topic's replication factor

    async def preview(self) -> None:
        """Count in `report` what a resend would do, without changing anything."""
        await self._read_letters()
        known = Receipts({}, {})
        if await receipts.count_partitions(self._cluster, self._topic):
            known = await receipts.read(self._cluster, self._topic)
        async with aclosing(self._jobs(known.committed | await self._delivered(known))) as jobs:
            async for job in jobs:
                self.report.count(job.key.original, job.outcome)

    async def find_other_groups(self, seconds: float | None = None) -> None:
        """Add to the report the other groups that would also receive the resent records. Waits at most `seconds`."""
        if self.report.topics:
            found, is_complete = await groups_reading(self._cluster, self.report.topics, seconds)
            self.report.other_groups = {topic: sorted(of - {self._group}) for topic, of in found.items()}
            if not is_complete:
                self.report.notices.append(
                    "some groups did not report their topics, and may receive these jobs too"
                )

    async def send(self, seconds: float = math.inf, on_round: Callable[[], None] = lambda: None) -> None:
        """Resend the failed records, and call `on_round` after each transaction.

        After `seconds`, no further transaction begins.
        """
        deadline = time.monotonic() + seconds
        await self._read_letters()
        if not any(self._letters.values()):
            return
        await receipts.prepare(self._cluster, self._topic, self._replicas)
        try:
            await self._producer.start()
            known = await receipts.read(self._cluster, self._topic, is_settled=True)
            recovered = await self._delivered(known)
            undone = {key: known.committed.get(key) for key in known.uncommitted}
            await self._write_receipts({**undone, **dict.fromkeys(self._obsolete(known)), **recovered})
            sent: list[Key] = []
            async with aclosing(_in_rounds(self._jobs(known.committed | recovered))) as rounds:
                async for jobs in rounds:
                    if sent and time.monotonic() >= deadline:
                        self.report.is_complete = False
                        break
                    sent += await self._send_round(jobs)
                    on_round()
        except Fenced:
            raise ClientError(
                f"another run for {self._group} has taken over, or this run stalled for a minute"
            ) from None
        stored = await receipts.read(self._cluster, self._topic, start=known.end, is_settled=True)
        if missing := sum(key not in stored.committed for key in sent):
            raise ClientError(
                f"{self._topic} is missing {counted(missing, 'receipt')} from this run. Was the topic deleted?"
            )

    # -- Reading dead letters, receipts and original records

    async def _read_letters(self) -> None:
        cluster, report = self._cluster, self.report
        report.letter_topic = await self._find_letter_topic()
        if self._choice.letter_topic not in (None, report.letter_topic):
            raise ClientError(
                f"the dead-letter topic of {self._group} has changed to {report.letter_topic}. Preview its "
                "dead letters first"
            )
        partitions = (await cluster.topic(report.letter_topic)).partitions
        self._replicas = len(partitions[0].replica_nodes)
        reader = await receipts.open_reader(cluster, report.letter_topic, range(len(partitions)))
        report.ends = {partition: bounds.end for partition, bounds in reader.bounds.items()}
        browser, count = Browser(reader, wanted=OfGroup(self._group)), 0
        for partition in report.ends:
            async with aclosing(browser.whole(partition, browser.ahead(partition, 0))) as entries:
                async for entry in entries:
                    if (count := count + 1) > LETTERS_MAX:
                        deleting = cluster.commands.line(
                            "topic delete-records", report.letter_topic, options=["--before", "TIME"]
                        )
                        raise ClientError(
                            f"{report.letter_topic} has more than {LETTERS_MAX:,} dead letters for "
                            f"{self._group}. Reset the group's offsets instead, or remove old dead letters "
                            f"(`{deleting}`)"
                        )
                    if is_committed(entry):
                        self._keep(entry)
        for original in sorted(self._choice.records):
            if original not in self._letters:
                raise ClientError(
                    f"{report.letter_topic} has no dead letter from {self._group} for {original}"
                )

    def _keep(self, entry: Entry) -> None:
        letter = letter_of(entry)
        if (original := letter.original) is not None:
            chosen = self._letters.setdefault(original, [])
            if self._choice.takes(letter):
                chosen.append(Stub.of(letter))
        elif self._choice.takes(letter):
            location = Original(self.report.letter_topic, entry.partition, entry.record.offset)
            self.report.count(location, Outcome.MALFORMED)

    async def _find_letter_topic(self) -> str:
        told = await required_dead_letters(self._cluster, self._group)
        if waiting := told.waiting_count:
            describing = self._cluster.commands.line("group describe", self._group)
            self.report.notices.append(
                f"{counted(waiting, 'dead letter')} could not be written yet. For details, run `{describing}`"
            )
        return told.topic

    async def _delivered(self, known: Receipts) -> dict[Key, Sending]:
        """Return the uncommitted resends whose records the group may receive anyway.

        The result is empty if the group's share.isolation.level is read_committed.
        """
        written = await receipts.delivered(self._cluster, known)
        if not written:
            return {}
        try:
            [level] = await topics_and_configs.describe_configs(
                self._cluster, topics_and_configs.GROUP, self._group, ["share.isolation.level"]
            )
        except KafkaError as error:
            if error.code is not ErrorCode.GROUP_AUTHORIZATION_FAILED:
                raise
            raise KafkaError(
                error.code,
                f"you need DESCRIBE_CONFIGS on the group {self._group} to read its share.isolation.level. "
                "That config determines whether the group received the jobs from an interrupted run",
            ) from None
        return {} if level.value == "read_committed" else written

    def _obsolete(self, known: Receipts) -> list[Key]:
        before_ms = self._now_ms() - receipts.KEPT_MS
        return [
            key
            for key, sending in known.committed.items()
            if sending.sent_timestamp < before_ms
            and sending.letter_topic == self.report.letter_topic
            and key.original not in self._letters
        ]

    async def _jobs(self, sent: Mapping[Key, Sending]) -> AsyncGenerator[Job, None]:
        """Yield the records to resend. Count every other outcome in the report, once per original record."""
        targets = await Targets.of(self._cluster, self._group, self._letters)
        existing = [topic for topic, count in targets.counts.items() if count]
        policies = each_result(lambda topic: cleanup_policy(self._cluster, topic), existing)
        compacted = {topic async for topic, policy in policies if "compact" in (policy or "")}
        judge = Judge(self._choice, sent, compacted)
        originals, copies = Records(self._cluster), Records(self._cluster)
        for original, letters in sorted(self._letters.items()):
            tp = targets.partition_for(original)
            outcomes = set()
            for letter in sorted(letters, key=lambda each: -each.timestamp):
                if judge.is_resent(original, letter):
                    outcomes.add(Outcome.SENT_BEFORE)
                    continue
                if tp is None:
                    outcomes.add(Outcome.NOT_READ)
                    continue
                found = await originals.at(*original) if original.partition == tp[1] else None
                outcome, key = judge.decide(original, letter, found)
                outcomes.add(outcome)
                if key is not None:
                    entry = (
                        found if found and outcome is Outcome.ORIGINAL else await self._copy(copies, letter)
                    )
                    yield Job(key, outcome, letter, entry, tp)
            for outcome in outcomes - {Outcome.SENT_BEFORE} or outcomes:
                if not outcome.is_sent:
                    self.report.count(original, outcome)

    async def _copy(self, copies: Records, letter: Stub) -> Entry:
        topic = self.report.letter_topic
        entry = await copies.at(topic, letter.partition, letter.offset)
        if entry is None or Stub.of(letter_of(entry)) != letter:
            raise ClientError(f"dead letters were deleted from {topic} during this run")
        return entry._replace(record=entry.record._replace(headers=()))

    # -- Writing receipts and jobs

    async def _write_receipts(self, changes: Mapping[Key, Sending | None]) -> None:
        items = list(changes.items())
        for first in range(0, len(items), ROUND_JOBS_MAX):
            async with self._producer.transaction([(self._topic, 0)]):
                await self._append_receipts(dict(items[first : first + ROUND_JOBS_MAX]))

    async def _append_receipts(self, changes: Mapping[Key, Sending | None]) -> None:
        now_ms = self._now_ms()
        records = [receipts.as_record(key, sending, now_ms) for key, sending in changes.items()]
        for error in (await self._producer.send((self._topic, 0), records)).values():
            raise error

    async def _send_round(self, jobs: list[Job]) -> list[Key]:
        """Resend records in one transaction, and return the `Key` of each record that the brokers accepted."""
        by_partition: dict[PartitionKey, list[Job]] = defaultdict(list)
        for job in jobs:
            by_partition[job.tp].append(job)
        ends = await topics_and_configs.offsets_at(self._cluster, dict.fromkeys(by_partition, LATEST))
        async with self._producer.transaction([(self._topic, 0), *by_partition]):
            await self._append_receipts({job.key: self._sending(job, ends[job.tp].offset) for job in jobs})
            refusals = await all_of(self._append_jobs(tp, each) for tp, each in by_partition.items())
            refused = {key: error for each in refusals for key, error in each.items()}
            if refused:
                await self._append_receipts(dict.fromkeys(refused))
            self.report.committing = len(jobs) - len(refused)
        self.report.committing = 0
        for job in jobs:
            if (error := refused.get(job.key)) is None:
                self.report.count(job.key.original, job.outcome)
            else:
                why = f"{error.message} ({error.code.name}). Change that config on the topic"
                self.report.count(job.key.original, Outcome.REFUSED, why)
        return [job.key for job in jobs if job.key not in refused]

    def _sending(self, job: Job, offset_min: int) -> Sending:
        return Sending(
            letter_topic=self.report.letter_topic,
            letter_timestamp=job.letter.timestamp,
            sent_timestamp=self._now_ms(),
            partition=job.tp[1],
            offset_min=offset_min,
            producer_id=self._producer.id,
            producer_epoch=self._producer.epoch,
        )

    async def _append_jobs(self, tp: PartitionKey, jobs: list[Job]) -> dict[Key, KafkaError]:
        # Use the current time, because retention could immediately delete a record with its old timestamp. Keep the
        # compression, because the record may fit within the size limit only when compressed.
        now_ms = self._now_ms()
        records = [job.entry.record._replace(timestamp=now_ms) for job in jobs]
        codec = max(compression.CODECS[job.entry.batch.codec] for job in jobs)
        refused = await self._producer.send(tp, records, codec)
        return {jobs[index].key: error for index, error in refused.items()}


async def _in_rounds(jobs: AsyncGenerator[Job, None]) -> AsyncGenerator[list[Job], None]:
    waiting: list[Job] = []
    size = 0
    async with aclosing(jobs):
        async for job in jobs:
            waiting.append(job)
            size += job.entry.key_bytes + job.entry.value_bytes
            size += sum(len(name) + len(value or b"") for name, value in job.entry.record.headers)
            if len(waiting) == ROUND_JOBS_MAX or size >= ROUND_BYTES_MAX:
                yield waiting
                waiting, size = [], 0
    if waiting:
        yield waiting

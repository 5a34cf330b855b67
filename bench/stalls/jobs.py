"""Scenes of timers and background jobs, and of the deletion of topics. Each waits for the job's effect."""

from __future__ import annotations

import urllib.request
from pathlib import Path

from bench.stalls import stage as s
from bench.stalls.groups import WITHOUT_MEMBER_ID, consumer_heartbeat, join, join_share_group
from bench.stalls.partitions import fetch_of
from bench.stalls.stage import Stage, commit, production, scenes, until
from bench.stalls.transactions import CLIENTS_ADD, addition, ongoing, start_producers
from kbroker.protocol.messages import changes, groups, topics, transactions, trash, trash_offsets
from kbroker.protocol.record import Record
from kbroker.protocol.records import build_batch

BROKER = 4  # a kind of configs
MINUTE_SECONDS = 60
SMALL_BATCH_LOGS = 5  # more than fill one response


def scrape(stage: Stage) -> None:
    names = stage.groups
    stage.ask(commit("wide", stage.wide))
    with stage.measuring("a scrape of # partitions and # groups"):
        until("the page has the groups", lambda: names[-1].encode() in _page(stage))


def _page(stage: Stage) -> bytes:
    with urllib.request.urlopen(f"http://127.0.0.1:{stage.admin_port}/metrics", timeout=s.WAIT_S_MAX) as page:
        return page.read()


def checkpoints(stage: Stage) -> None:
    wide = stage.wide
    stage.ask(production(wide, stage.batch(1)))
    line = f"\n{wide.name} {wide.partitions[-1]} {stage.offsets(wide)[-1]}\n"
    file = stage.broker.data / "recovery-point-offset-checkpoint"

    def is_written() -> bool:
        stage.probe.ring(s.CHECKPOINT)
        return file.exists() and line in file.read_text()

    with stage.measuring("a checkpoint of # partitions"):
        until("the checkpoint is written", is_written)
    with stage.measuring("the timers of an idle minute"):
        stage.probe.advance(MINUTE_SECONDS)


def scrubber(stage: Stage) -> None:
    stage.ask(production(stage.wide, stage.batch(1)))
    with stage.measuring("a pass of the scrubber over # partitions, and scrapes"):
        stage.configure(BROKER, "", {"kbroker.scrub.bytes.per.second": str(1 << 40)})
        stage.probe.advance(MINUTE_SECONDS)
        until("a pass has ended", lambda: b"\nkbroker_scrub_passes_total 0" not in _page(stage))
    stage.configure(BROKER, "", {"kbroker.scrub.bytes.per.second": "0"})


def timeouts(stage: Stage) -> None:
    """Let the time of each kind of state run out, one kind after the other."""
    wide, narrow = stage.wide, stage.narrow
    stage.start_groups()
    _pass_life(stage)  # of earlier scenes
    stage.ask_all((join(name, [narrow.name]) for name in stage.names("classic")), version=WITHOUT_MEMBER_ID)
    _time_out_groups(stage, "sessions of # classic groups end")
    stage.ask_all(consumer_heartbeat(name, "first", [narrow.name]) for name in stage.names("consumer"))
    _time_out_groups(stage, "sessions of # consumer groups end")
    join_share_group(stage, "locking", wide).acquire_from_all()
    _time_out_groups(stage, "the locks of a share group in # partitions end")
    (one,) = start_producers(stage, ["abandoned"])
    stage.ask(addition(one, wide), version=CLIENTS_ADD)
    _time_out_transactions(stage, "a transaction of # partitions times out")
    many = start_producers(stage, stage.names("abandoned"))
    stage.ask_all((addition(each, narrow) for each in many), version=CLIENTS_ADD)
    _time_out_transactions(stage, "# transactions time out")
    _pass_life(stage)
    with stage.measuring("# transactional ids expire"):
        stage.probe.ring(s.ID_EXPIRY)
        until(
            "no id is left", lambda: not stage.ask(transactions.ListTransactionsRequest()).transaction_states
        )


def _pass_life(stage: Stage) -> None:
    stage.probe.advance(s.LIFE_SECONDS + 1)


def _time_out_groups(stage: Stage, title: str) -> None:
    request = groups.ListGroupsRequest(
        states_filter=["Stable", "CompletingRebalance", "Assigning", "Reconciling"]
    )
    with stage.measuring(title):
        _pass_life(stage)
        until("no group has members", lambda: not stage.ask(request).groups)


def _time_out_transactions(stage: Stage, title: str) -> None:
    with stage.measuring(title):
        _pass_life(stage)
        until("no transaction is open", lambda: not ongoing(stage))


def offset_expiry(stage: Stage) -> None:
    names = {*stage.groups, "expiring"}
    stage.ask(commit("expiring", stage.wide))
    _pass_life(stage)

    def are_gone() -> bool:
        return names.isdisjoint(each.group_id for each in stage.ask(groups.ListGroupsRequest()).groups)

    with stage.measuring("the offsets of # groups expire, and # of one group"):
        stage.probe.ring(s.OFFSET_EXPIRY)
        until("the groups are gone", are_gone)
    del stage.groups


def compaction(stage: Stage) -> None:
    """Compact one log among `size` compacted ones. A round's records are read by another process."""
    config = {"cleanup.policy": "compact", "segment.bytes": str(1 << 20), "min.cleanable.dirty.ratio": "0"}
    topic = stage.wide
    stage.configure(s.TOPIC, topic.name, config)
    large = build_batch([Record(-1, stage.began_ms, b"key", bytes(600_000))])
    for _ in range(10):
        stage.ask(production(topic._replace(partitions=[0]), large))
    folder = stage.broker.data / f"{topic.name}-0"

    def is_compacted() -> bool:
        stage.probe.ring(s.CLEANER)
        return len(list(folder.glob("*.log"))) < 10

    with stage.measuring("compaction of one of # compacted logs"):
        until("the log is compacted", is_compacted)
    stage.configure(s.TOPIC, topic.name, {"cleanup.policy": "delete"})


def compacted_fetches(stage: Stage) -> None:
    """Fetch batches of one record. Compaction empties every other one, and keeps its header for its producer."""
    config = {"cleanup.policy": "compact", "segment.bytes": str(1 << 20), "min.cleanable.dirty.ratio": "0"}
    topic = stage.create("small-batches", SMALL_BATCH_LOGS, config)
    batches = [
        build_batch([Record(-1, stage.began_ms, b"%d" % number, b"kept")])
        if number % 2
        else build_batch(
            [Record(-1, stage.began_ms, b"key", b"old")],
            producer_id=number,
            producer_epoch=0,
            base_sequence=0,
        )
        for number in range(stage.size)
    ]
    stage.ask_all(production(topic, batch) for batch in batches)
    for _ in range(2):  # the second begins a segment
        stage.ask(production(topic, build_batch([Record(-1, stage.began_ms, b"key", bytes(600_000))])))
    request = fetch_of(topic, [0] * SMALL_BATCH_LOGS)
    what = f"{SMALL_BATCH_LOGS} compacted logs of # small batches"
    stage.measure(what, request)

    def are_emptied() -> bool:
        stage.probe.ring(s.CLEANER)
        files = stage.broker.data.glob(f"{topic.name}-*/{0:020}.log")
        return not any(b"key\x06old" in file.read_bytes() for file in files)

    until("the logs are compacted", are_emptied)
    (read,) = stage.measure(f"{what}, half of them emptied", request).responses
    s.check("kept records are sent", True, b"kept" in bytes(read.partitions[0].records))
    stage.configure(s.TOPIC, topic.name, {"cleanup.policy": "delete"})


def retention(stage: Stage) -> None:
    wide = stage.wide
    stage.ask(production(wide, stage.batch(1, producer_id=1 << 40, producer_epoch=0, base_sequence=0)))
    asked = [transactions.TopicRequest(name=wide.name, partition_indexes=wide.partitions[-1:])]
    request = transactions.DescribeProducersRequest(topics=asked)
    _pass_life(stage)
    with stage.measuring("producers of # partitions expire"):
        stage.probe.ring(s.RETENTION)
        until("the producer is gone", lambda: not stage.ask(request).topics[0].partitions[0].active_producers)
    stage.configure(s.TOPIC, wide.name, {"retention.ms": "1"})
    last = wide._replace(partitions=wide.partitions[-1:])
    with stage.measuring("retention deletes a segment of # partitions"):
        stage.probe.ring(s.RETENTION)
        until("the records are gone", lambda: stage.offsets(last, s.EARLIEST) == stage.offsets(last))


def topic_changes(stage: Stage) -> None:
    wide, names = stage.wide, stage.topics
    stage.measure("a topic of # partitions", s.creation({"created": stage.size}))
    for what, some, count in (
        ("# of one topic", [stage.narrow.name], stage.size),
        ("one of # topics", names, 2),
    ):
        grown = [topics.CreatePartitionsTopic(name=name, count=count, assignments=None) for name in some]
        stage.measure(what, topics.CreatePartitionsRequest(topics=grown, timeout_ms=s.TIMEOUT_MS))
    stage.start_groups()
    stage.ask(commit("orphaned", wide))
    for what, some in (
        ("# topics", names),
        ("a topic of # partitions with records and offsets", [wide.name]),
    ):
        deleted = [topics.DeleteTopicState(name=name) for name in some]
        request = topics.DeleteTopicsRequest(topics=deleted, timeout_ms=s.TIMEOUT_MS)
        with stage.measuring(f"DeleteTopics: {what}", api_key=request.API_KEY):
            stage.ask(request)
            until("the folders are gone", lambda: not any(map(is_renamed, stage.broker.data.iterdir())))
    trashed(stage)
    stage.measure("a full list", changes.DescribeChangesRequest())


def is_renamed(folder: Path) -> bool:
    return folder.name.endswith(("-delete", "-trash"))


def trashed(stage: Stage) -> None:
    """List, read and purge the topics that the scene has deleted."""
    stage.measure("# topics", listing := trash.DescribeTrashRequest())
    entries = stage.ask(listing).entries
    stage.measure("one partition", trash.ReadTrashRequest(topic_id=entries[-1].topic_id))
    deleted = [trash_offsets.DeletedTopic(topic_id=each.topic_id) for each in entries]
    stage.measure("# topics", trash_offsets.DescribeSavedOffsetsRequest(topics=deleted, all_groups=True))
    purged = [trash_offsets.PurgedGroup(group_id=each.topic) for each in entries]
    stage.measure("# groups", trash_offsets.PurgeDeletedGroupsRequest(groups=purged))
    request = trash.PurgeTrashRequest(topics=[trash.PurgedTopic(topic_id=each.topic_id) for each in entries])
    with stage.measuring("PurgeTrash: # topics", api_key=request.API_KEY):
        stage.ask(request)
        until("the trash is empty", lambda: not any(stage.broker.data.glob("trash/*.replica")))


SCENES = scenes(
    scrape,
    checkpoints,
    scrubber,
    timeouts,
    offset_expiry,
    compaction,
    compacted_fetches,
    retention,
    topic_changes,
)

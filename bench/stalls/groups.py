"""Scenes of offsets, classic groups, and the groups that the broker assigns."""

from __future__ import annotations

from functools import partial
from typing import Any

from bench.stalls.stage import GROUP, LIFE_MS, Stage, Topic, check, commit, production, scenes, until
from bench.streams_groups import Member
from kbroker.protocol.messages import (
    consumer_groups,
    consumer_protocol,
    groups,
    offsets,
    own,
    share_fetch,
    share_groups,
    share_offsets,
    streams_groups,
)
from kbroker.protocol.wire import Message

WITHOUT_MEMBER_ID = 3  # the last version of JoinGroup that admits a new member at once
ACCEPT = 1
STREAMS_MEMBERS = 100
MEMBERS = 10  # so many partitions for each member of a large group


def committed_offsets(stage: Stage) -> None:
    wide, names = stage.wide, stage.groups
    stage.measure("# groups", groups.FindCoordinatorRequest(coordinator_keys=names))
    stage.measure("# partitions", commit("wide", wide))
    asked = [offsets.OffsetFetchRequestTopics(topic_id=wide.id, partition_indexes=wide.partitions)]
    for what, of_groups, topics in (
        ("# partitions", ["wide"], asked),
        ("all of that group", ["wide"], None),
        ("# groups", names, None),
    ):
        each = [offsets.OffsetFetchRequestGroup(group_id=name, topics=topics) for name in of_groups]
        stage.measure(what, offsets.OffsetFetchRequest(groups=each))
    parts = [offsets.OffsetDeleteRequestPartition(partition_index=index) for index in wide.partitions]
    deleted = [offsets.OffsetDeleteRequestTopic(name=wide.name, partitions=parts)]
    stage.measure("# partitions", offsets.OffsetDeleteRequest(group_id="wide", topics=deleted))
    stage.ask(commit("wide", wide))
    stage.measure("a group with # offsets", groups.DeleteGroupsRequest(groups_names=["wide"]))
    stage.measure("# groups", groups.ListGroupsRequest())
    stage.measure("# groups", groups.DescribeGroupsRequest(groups=names, include_authorized_operations=True))
    stage.measure("# groups", groups.DeleteGroupsRequest(groups_names=names))
    del stage.groups


def classic_group(stage: Stage) -> None:
    wide = stage.wide
    stage.start_groups()
    joined = stage.measure("# topics", join("classic", stage.topics), version=WITHOUT_MEMBER_ID)
    member = {"group_id": "classic", "generation_id": joined.generation_id, "member_id": joined.member_id}
    stage.measure("# partitions", sync("classic", joined, wide.name, wide.partitions))
    stage.measure("", groups.HeartbeatRequest(**member))
    stage.measure("that group becomes a consumer group", consumer_heartbeat("classic", "new", [wide.name]))
    leaving = [groups.MemberIdentity(member_id=joined.member_id)]
    stage.measure("", groups.LeaveGroupRequest(group_id="classic", members=leaving))


def running_reset(stage: Stage) -> None:
    """The largest reset, beside as many partitions without an offset. The member's departure lets it write."""
    wide = stage.wide
    count = min(len(wide.partitions) // 2, own.RESET_PARTITIONS_MAX)
    stage.start_groups()
    joined = stage.ask(join("reset", [wide.name]), version=WITHOUT_MEMBER_ID)
    stage.ask(sync("reset", joined, wide.name, wide.partitions[: 2 * count]))
    reset = partial(own.ResetRunningGroupRequest, group_id="reset", reset_id=wide.id)
    start = reset(
        action=own.ResetAction.START,
        offsets=[own.ResetOffset(topic=wide.name, partition=index) for index in range(count)],
        never_written=[
            own.ResetTopicPartition(topic=wide.name, partition=count + index) for index in range(count)
        ],
    )
    status, size = reset(action=own.ResetAction.STATUS), f"{count:,} partitions"
    check("the reset", own.ResetState.REVOKING, stage.measure(f"the start, {size}", start).state)
    leaving = [groups.MemberIdentity(member_id=joined.member_id)]
    with stage.measuring(f"ResetRunningGroup: the write and its status, {size}"):
        stage.ask(groups.LeaveGroupRequest(group_id="reset", members=leaving))
        until("the reset is written", lambda: stage.ask(status).state == own.ResetState.WRITTEN)
    stage.ask(groups.DeleteGroupsRequest(groups_names=["reset"]))


def sync(group: str, joined: groups.JoinGroupResponse, topic: str, partitions: list[int]) -> Message:
    owned = [consumer_protocol.TopicPartition(topic=topic, partitions=partitions)]
    assignment = consumer_protocol.write(
        consumer_protocol.ConsumerProtocolAssignment(assigned_partitions=owned), 0
    )
    return groups.SyncGroupRequest(
        group_id=group,
        generation_id=joined.generation_id,
        member_id=joined.member_id,
        protocol_type="consumer",
        protocol_name="range",
        assignments=[groups.SyncGroupRequestAssignment(member_id=joined.member_id, assignment=assignment)],
    )


def join(group: str, topics: list[str]) -> Message:
    subscription = consumer_protocol.write(consumer_protocol.ConsumerProtocolSubscription(topics=topics), 0)
    return groups.JoinGroupRequest(
        group_id=group,
        session_timeout_ms=LIFE_MS,
        rebalance_timeout_ms=LIFE_MS,
        protocol_type="consumer",
        protocols=[groups.JoinGroupRequestProtocol(name="range", metadata=subscription)],
    )


def consumer_group(stage: Stage) -> None:
    wide, names = stage.wide, stage.topics
    stage.start_groups()
    for group, what, subscribed, pattern in (
        ("partitions", "# partitions", [wide.name], None),
        ("topics", "# topics", names, None),
        ("pattern", "a pattern that matches # topics", [], "topic-.*"),
    ):
        _assigned(stage, what, consumer_heartbeat(group, "first", subscribed, pattern))
    members = stage.names("member")[::MEMBERS]
    with stage.measuring(f"ConsumerGroupHeartbeat: {len(members):,} members join, # partitions"):
        stage.ask_all(consumer_heartbeat("partitions", member, [wide.name]) for member in members)
    request = consumer_groups.ConsumerGroupDescribeRequest(group_ids=["partitions", "topics", "pattern"])
    stage.measure("those three groups", request)
    stage.measure("those three groups", groups.DescribeGroupsRequest(groups=request.group_ids), expected=[69])


def consumer_heartbeat(group: str, member: str, topics: list[str], pattern: str | None = None) -> Message:
    return consumer_groups.ConsumerGroupHeartbeatRequest(
        group_id=group,
        member_id=member,
        rebalance_timeout_ms=LIFE_MS,
        subscribed_topic_names=topics,
        subscribed_topic_regex=pattern,
        topic_partitions=[],
    )


def _assigned(stage: Stage, what: str, request: Any) -> None:
    """Measure the heartbeats of a new member until it has `size` partitions."""

    def has_all() -> bool:
        response = stage.ask(request)
        request.member_epoch = response.member_epoch
        topics = response.assignment.topic_partitions if response.assignment else []
        return stage.size == sum(len(topic.partitions) for topic in topics)

    with stage.measuring(
        f"{type(request).__name__.removesuffix('Request')}: {what}", api_key=request.API_KEY
    ):
        until("the member has its partitions", has_all)


def share_group(stage: Stage) -> None:
    wide, names = stage.wide, stage.topics
    stage.start_groups()
    stage.configure(GROUP, "shared", {"share.auto.offset.reset": "by_duration:PT1H"})
    heartbeat = partial(share_groups.ShareGroupHeartbeatRequest, member_id="first")
    _assigned(stage, "# topics", heartbeat(group_id="shared-topics", subscribed_topic_names=names))
    _assigned(stage, "# partitions", heartbeat(group_id="shared", subscribed_topic_names=[wide.name]))
    stage.measure(
        "those two groups", share_groups.ShareGroupDescribeRequest(group_ids=["shared", "shared-topics"])
    )
    session = ShareSession(stage, "shared", wide)
    with stage.measuring("ShareFetch: a new session of # partitions, which start at a time", api_key=78):
        session.acquire_from_all()
    stage.measure("# partitions", session.acknowledgement())
    stage.ask(production(wide, stage.batch(1)))
    with stage.measuring("ShareFetch: a record in each of # partitions"):
        session.acquire_from_all()
    stage.measure("the end of that session releases them", session.end())
    group = share_offsets.DescribeShareGroupOffsetsRequestGroup(group_id="shared", topics=None)
    stage.measure("# partitions", share_offsets.DescribeShareGroupOffsetsRequest(groups=[group]))
    stage.measure("the member leaves", heartbeat(group_id="shared", member_epoch=-1))
    starts = [
        share_offsets.AlterShareGroupOffsetsRequestPartition(partition_index=each, start_offset=1)
        for each in wide.partitions
    ]
    altered = [share_offsets.AlterShareGroupOffsetsRequestTopic(topic_name=wide.name, partitions=starts)]
    stage.measure(
        "# partitions", share_offsets.AlterShareGroupOffsetsRequest(group_id="shared", topics=altered)
    )
    deleted = [share_offsets.DeleteShareGroupOffsetsRequestTopic(topic_name=wide.name)]
    stage.measure(
        "# partitions", share_offsets.DeleteShareGroupOffsetsRequest(group_id="shared", topics=deleted)
    )
    stage.ask(heartbeat(group_id="shared-topics", member_epoch=-1))
    stage.measure("a share group of # topics", groups.DeleteGroupsRequest(groups_names=["shared-topics"]))


class ShareSession:
    """The session of the member `first` with all partitions of a topic."""

    def __init__(self, stage: Stage, group: str, topic: Topic) -> None:
        self._stage = stage
        self._member = {"group_id": group, "member_id": "first"}
        self._topic = topic
        self._epoch = -1
        self.acquired: dict[int, list[Any]] = {}  # by partition

    def acquire_from_all(self) -> None:
        """Fetch until each partition has given records."""
        self.acquired = {}
        until("records of each partition", self._fetch)

    def _fetch(self) -> bool:
        self._epoch += 1
        added = [] if self._epoch else self._topics({index: [] for index in self._topic.partitions})
        records_max = 100 * self._stage.size
        request = share_fetch.ShareFetchRequest(
            **self._member, share_session_epoch=self._epoch, max_wait_ms=500, min_bytes=1,
            max_bytes=50 << 20, max_records=records_max, batch_size=records_max, topics=added,
        )  # fmt: skip
        for topic in self._stage.ask(request).responses:
            for each in topic.partitions:
                if each.acquired_records:
                    self.acquired.setdefault(each.partition_index, []).extend(each.acquired_records)
        return len(self.acquired) == len(self._topic.partitions)

    def acknowledgement(self) -> Message:
        """Return the request that accepts what was acquired."""
        self._epoch += 1
        batch = partial(share_fetch.AcknowledgementBatch, acknowledge_types=[ACCEPT])
        accepted = {
            index: [batch(first_offset=each.first_offset, last_offset=each.last_offset) for each in ranges]
            for index, ranges in self.acquired.items()
        }
        return share_fetch.ShareAcknowledgeRequest(
            **self._member, share_session_epoch=self._epoch, topics=self._topics(accepted)
        )

    def end(self) -> Message:
        return share_fetch.ShareAcknowledgeRequest(**self._member, share_session_epoch=-1)

    def _topics(self, batches: dict[int, list[Any]]) -> list[Any]:
        partitions = [
            share_fetch.AcknowledgePartition(partition_index=index, acknowledgement_batches=some)
            for index, some in batches.items()
        ]
        return [share_fetch.AcknowledgeTopic(topic_id=self._topic.id, partitions=partitions)]


def streams_group(stage: Stage) -> None:
    """Each input is also its changelog, so that all tasks have standbys. Four members are one process."""
    stage.start_groups()
    narrow = stage.create("streamed", min(stage.size, STREAMS_MEMBERS))
    shapes = {"one subtopology": stage.wide, f"subtopologies of {len(narrow.partitions)}": narrow}
    for group, topic in shapes.items():
        stage.configure(
            GROUP, group, {"streams.num.standby.replicas": "1", "streams.initial.rebalance.delay.ms": "0"}
        )
        changelogs = [streams_groups.TopicInfo(name=topic.name)]
        topology = [
            streams_groups.Subtopology(
                subtopology_id=str(n), source_topics=[topic.name], state_changelog_topics=changelogs
            )
            for n in range(stage.size // len(topic.partitions))
        ]
        members = [Member(group, f"m{n}", topology, f"p{n // 4}") for n in range(len(narrow.partitions))]
        for what, some in (("the first member", members[:1]), (f"{len(members)} members", members)):
            with stage.measuring(f"StreamsGroupHeartbeat: {what}, # tasks in {group}", api_key=88):
                until("the members have their tasks", partial(_have_tasks, stage, some))
    stage.measure("those two groups", streams_groups.StreamsGroupDescribeRequest(group_ids=list(shapes)))


def _have_tasks(stage: Stage, members: list[Member]) -> bool:
    responses = stage.ask_all(each.request for each in members)
    pauses = [member.take(response) for member, response in zip(members, responses, strict=True)]
    return all(pauses) and all(each.tasks >= stage.size // len(members) for each in members)


def join_share_group(
    stage: Stage, group: str, topic: Topic, config: dict[str, str] | None = None
) -> ShareSession:
    """Return the session of a new group's member, which reads a topic from its start."""
    stage.start_groups()
    stage.configure(GROUP, group, {"share.auto.offset.reset": "earliest", **(config or {})})
    request = share_groups.ShareGroupHeartbeatRequest(
        group_id=group, member_id="first", subscribed_topic_names=[topic.name]
    )

    def is_assigned() -> bool:
        response = stage.ask(request)
        request.member_epoch = response.member_epoch
        return bool(response.assignment and response.assignment.topic_partitions)

    until("the member has its partitions", is_assigned)
    return ShareSession(stage, group, topic)


SCENES = scenes(committed_offsets, classic_group, running_reset, consumer_group, share_group, streams_group)

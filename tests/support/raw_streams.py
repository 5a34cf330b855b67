"""Topologies, and members of a streams group on a raw connection: every request is sent by hand."""

from __future__ import annotations

from kbroker.config import ResourceType
from kbroker.errors import ErrorCode
from kbroker.protocol.messages import configs, groups
from kbroker.protocol.messages import streams_groups as sg
from tests.support.raw_consumers import Scene
from tests.support.routing import until_coordinated
from tests.support.waiting import eventually

# A broker whose streams groups rebalance within a second, and soon notice a killed member.
QUICK = {
    "group.streams.min.heartbeat.interval.ms": "200",
    "group.streams.heartbeat.interval.ms": "200",
    "group.streams.min.session.timeout.ms": "3000",
    "group.streams.session.timeout.ms": "20000",
    "group.streams.assignment.interval.ms": "0",
    "group.streams.initial.rebalance.delay.ms": "0",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": "200",
}


def internal(name, partitions=0, replication_factor=0, **configs):
    listed = [sg.KeyValue(key=key, value=value) for key, value in configs.items()]
    return sg.TopicInfo(
        name=name, partitions=partitions, replication_factor=replication_factor, topic_configs=listed
    )


def subtopology(id, sources=(), *, reads=(), writes=(), changelogs=(), joins=(), patterns=()):
    """`reads` and `writes`: repartition topics. `joins`: lists of the names of co-partitioned inputs."""
    reads, changelogs = (
        [internal(each) if isinstance(each, str) else each for each in some] for some in (reads, changelogs)
    )
    return sg.Subtopology(
        subtopology_id=id,
        source_topics=list(sources),
        source_topic_regex=list(patterns),
        state_changelog_topics=changelogs,
        repartition_sink_topics=list(writes),
        repartition_source_topics=reads,
        copartition_groups=[
            sg.CopartitionGroup(
                source_topics=[at for at, name in enumerate(sources) if name in names],
                repartition_source_topics=[at for at, topic in enumerate(reads) if topic.name in names],
            )
            for names in joins
        ],
    )


def word_count(source):
    """Return a stateless subtopology that reads `source`, and a stateful one behind a repartition topic."""
    changelog = internal(f"{source}-changelog", **{"cleanup.policy": "compact"})
    return [
        subtopology("0", [source], writes=[f"{source}-repartition"]),
        subtopology("1", reads=[f"{source}-repartition"], changelogs=[changelog]),
    ]


def join_request(group, member_id, subtopologies, **fields):
    given = {
        "group_id": group,
        "member_id": member_id,
        "rebalance_timeout_ms": 60_000,
        "topology": sg.Topology(subtopologies=subtopologies),
        "process_id": f"process of {member_id}",
        "client_tags": [],
        "endpoint_information_epoch": -1,
        **owning([], []),
    }
    return sg.StreamsGroupHeartbeatRequest(**given | fields)


def owning(active, standby):
    """Return the fields of a heartbeat for these pairs of subtopology id and partition."""

    def listed(tasks):
        ids = dict.fromkeys(id for id, _ in tasks)
        return [sg.TaskIds(subtopology_id=id, partitions=[at for of, at in tasks if of == id]) for id in ids]

    return {"active_tasks": listed(active), "standby_tasks": listed(standby), "warmup_tasks": []}


def pairs(tasks):
    return sorted((each.subtopology_id, at) for each in tasks for at in each.partitions)


class StreamsScene(Scene):
    """The scene of a streams group."""

    def describe(self, **fields):
        return self.ask(sg.StreamsGroupDescribeRequest(group_ids=[self.name], **fields), 1).groups[0]

    def listed(self):
        """Return type, protocol type and state of the group, if it exists."""
        found = [
            each for each in self.ask(groups.ListGroupsRequest(), 5).groups if each.group_id == self.name
        ]
        return [(each.group_type, each.protocol_type, each.group_state) for each in found]

    def configure(self, name, value):
        change = configs.IncrementalAlterableConfig(name=name, value=value)
        resource = configs.IncrementalAlterConfigsResource(
            resource_type=ResourceType.GROUP, resource_name=self.name, configs=[change]
        )
        [result] = self.ask(configs.IncrementalAlterConfigsRequest(resources=[resource]), 1).responses
        assert ErrorCode.NONE == result.error_code, result


class RawStreamer:
    """Remembers the epoch, the tasks, the statuses and the endpoints of its last answers."""

    def __init__(self, scene, member_id, subtopologies=None, **joining):
        self.scene = scene
        self.id = member_id
        self.epoch, self.endpoints_epoch = 0, -1
        self.active, self.standby, self.statuses, self.endpoints = [], [], {}, []
        subtopologies = [subtopology("0", [scene.name])] if subtopologies is None else subtopologies
        self.joining = join_request(scene.name, member_id, subtopologies, **joining)

    def beat(self, version=1, **fields):
        """Send a heartbeat, and return the response."""
        given = {
            "group_id": self.joining.group_id,
            "member_id": self.id,
            "member_epoch": self.epoch,
            "instance_id": self.joining.instance_id,
            "endpoint_information_epoch": self.endpoints_epoch,
        }
        return self._take(self.scene.ask(sg.StreamsGroupHeartbeatRequest(**given | fields), version))

    def try_to_join(self, version=1):
        return until_coordinated(lambda: self._take(self.scene.ask(self.joining, version)))

    def join(self):
        """Join, and return itself."""
        response = self.try_to_join()
        assert ErrorCode.NONE == response.error_code, response
        return self

    def acknowledge(self):
        """Say that it runs just its assignment."""
        return self.beat(**owning(self.active, self.standby))

    def _take(self, response):
        if not response.error_code:
            self.epoch, self.endpoints_epoch = response.member_epoch, response.endpoint_information_epoch
            self.statuses = {each.status_code: each.status_detail for each in response.status or ()}
            if response.active_tasks is not None:
                self.active, self.standby = pairs(response.active_tasks), pairs(response.standby_tasks)
            if response.partitions_by_user_endpoint is not None:
                self.endpoints = response.partitions_by_user_endpoint
        return response


def settle(*members):
    """Let members acknowledge until their group is stable."""

    def state():
        for member in members:
            assert ErrorCode.NONE == member.acknowledge().error_code
        return members[0].scene.describe().group_state

    eventually(state, such_that="Stable".__eq__)
    state()

"""`Planning` holds a streams group's topology, task layout and epochs, and decides when to compute a target assignment."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf

from kbroker.cooperative import Work
from kbroker.groups.changes import Changes
from kbroker.groups.context import GroupEnvironment
from kbroker.groups.events import Now
from kbroker.groups.streams import assignor, records
from kbroker.groups.streams.events import Reported, Status, StatusCode
from kbroker.groups.streams.layout import Layout, layout_of
from kbroker.groups.streams.member import NO_TASKS, Assignment, Member
from kbroker.groups.streams.topology import Topology
from kbroker.groups.target import Plan, Planned, Target
from kbroker.protocol.messages.streams_groups import TopicInfo

# Time between two attempts of a group to create its internal topics. Members that start together share one attempt.
CREATION_PAUSE_S = 1.0

_FIRST_DELAY = Status(
    StatusCode.ASSIGNMENT_DELAYED, "The group is waiting for more members before it assigns tasks."
)
_INTERVAL = Status(
    StatusCode.ASSIGNMENT_DELAYED, "The group is waiting for streams.assignment.interval.ms to pass."
)


class Planning:
    """The group-wide state of a streams group, from which its target assignment is computed."""

    def __init__(
        self,
        group_id: str,
        stored: records.StoredGroup,
        topology: Topology,
        env: GroupEnvironment,
        changes: Changes,
        now: Now,
    ) -> None:
        self.topology = topology
        self.target = Target(group_id, stored.target, records.TARGETS, env.topics, changes)
        self.target.resubscribe((), topology.topics)
        self.layout = layout_of(topology, env.topics, env.batch_bytes())
        # Why the computation of a new target assignment is delayed, or None.
        self.delay: Status | None = None
        self.alarm_at = inf  # the monotonic time at which `delay` ends
        self.changed_at = now.monotonic  # the monotonic time of the last epoch bump or new target assignment
        self._group_id = group_id
        self._env = env
        self._changes = changes
        self._terms = stored.terms
        self._layout_hash: int | None = None  # the topic metadata hash for which `layout` was computed
        self._gathers_until = -inf  # the end of the initial rebalance delay
        self._creates_at = -inf

    def set_topology(self, topology: Topology, layout: Layout) -> None:
        """Adopt and persist the topology that the group's first member sent."""
        self.target.resubscribe(self.topology.topics, topology.topics)
        self.topology, self.layout = topology, layout
        self._layout_hash = self._env.topics.hash_of(topology.topics)
        self._changes.save(records.topology(self._group_id, topology))

    def gather(self, now: Now) -> None:
        """Start the initial rebalance delay, so that members that start together are all in the first assignment."""
        delay_ms = self._env.config_of(self._group_id).streams_initial_rebalance_delay_ms
        self._gathers_until = now.monotonic + delay_ms / 1000

    def advance(self, now: Now, *, changed: bool, is_empty: bool) -> bool:
        """Bump the group epoch if the members have `changed`, or the topics or configs have.

        Return whether it was bumped.
        """
        changed = self.target.follow_topics() or changed
        if self._layout_hash != self.target.metadata_hash:
            self._layout_hash = self.target.metadata_hash
            self.layout = layout_of(self.topology, self._env.topics, self._env.batch_bytes())
        standbys = self._env.config_of(self._group_id).streams_num_standby_replicas
        terms = records.Terms(-1 if self.layout.problem else self.topology.epoch, standbys)
        if not self.target.advance(now.wall_ms, changed=changed or terms != self._terms, is_empty=is_empty):
            return False
        self._terms, self.changed_at = terms, now.monotonic
        self._changes.save(records.group_epoch(self._group_id, self.target, terms))
        return True

    def update_target(
        self, members: Mapping[str, Member], reported: Mapping[str, Reported], now: Now
    ) -> None:
        """Compute the target assignment if it is outdated, or set `delay` and `alarm_at` if the computation must wait."""
        target = self.target
        self.delay, self.alarm_at = None, inf
        if not target.is_outdated or not members:
            return
        interval_ms = self._env.config_of(self._group_id).streams_assignment_interval_ms
        if not any(part.active for part in target.assignments.values()):
            interval_ms = 0  # skip the interval, which only keeps running tasks from being moved repeatedly
        if now.monotonic < self._gathers_until:
            self.delay, self.alarm_at = _FIRST_DELAY, self._gathers_until
        elif wait_ms := target.wait_ms(now.wall_ms, interval_ms):
            self.delay, self.alarm_at = _INTERVAL, now.monotonic + wait_ms / 1000
        elif (plan := target.plan(now.wall_ms, interval_ms)) is not None:
            work = self._compute(plan, list(members.values()), dict(reported))
            if (planned := self._changes.begin(work)) is not None:
                self.take_target(planned, members, now)

    def _compute(
        self, plan: Plan[Assignment], members: list[Member], reported: dict[str, Reported]
    ) -> Work[Planned[Assignment]]:
        """Run the assignor. The group's state is read before the first yield, because it may change afterwards."""
        tasks = {} if self.layout.problem else self.layout.tasks
        stateful = {id for id, each in self.topology.subtopologies.items() if each.state_changelog_topics}
        candidates = [
            assignor.Candidate(
                id, profile.process_id, plan.previous.get(id, NO_TASKS), reported.get(id, Reported()).offsets
            )
            for id, profile, _ in members
        ]
        assigned = yield from assignor.assign(candidates, tasks, stateful, self._terms.standbys)
        return (yield from plan.outcome(assigned))

    def take_target(self, planned: Planned[Assignment], members: Mapping[str, Member], now: Now) -> None:
        """Install a computed target assignment, unless its computation was abandoned."""
        if self.target.finish(planned.plan):
            self.target.install(planned, members, now.wall_ms)
            self.changed_at = now.monotonic

    def topics_to_create(self, now: Now) -> Sequence[TopicInfo]:
        """Return the missing internal topics, or nothing if they were already returned within CREATION_PAUSE_S."""
        if not self.layout.missing or now.monotonic < self._creates_at:
            return ()
        self._creates_at = now.monotonic + CREATION_PAUSE_S
        return self.layout.missing

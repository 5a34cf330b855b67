"""`GroupState`: the members and timers of a streams group, and the steps that change them.

Each step changes memory and notes its records. `changes` hands out those of one event as one `Save`.
"""

from __future__ import annotations

from kbroker.groups.changes import Changes
from kbroker.groups.deadlines import Deadlines
from kbroker.groups.events import Now
from kbroker.groups.group import GroupEnvironment
from kbroker.groups.held import JOIN_EPOCH, STATIC_LEAVE_EPOCH, held_from
from kbroker.groups.streams import records
from kbroker.groups.streams.endpoints import Endpoints
from kbroker.groups.streams.events import Reported, TaskOffsets
from kbroker.groups.streams.member import (
    NO_TASKS,
    Assignment,
    Current,
    Held,
    HeldTasks,
    Member,
    MemberState,
    Profile,
    reconcile,
)
from kbroker.groups.streams.planning import Planning
from kbroker.groups.streams.roster import Roster
from kbroker.groups.streams.topology import Topology


class GroupState:
    """Everything that a streams group remembers."""

    def __init__(
        self, group_id: str, stored: records.StoredGroup, topology: Topology, env: GroupEnvironment, now: Now
    ) -> None:
        self.group_id = group_id
        self.env = env
        self.changes = Changes()
        self.roster = Roster()
        self.planning = Planning(group_id, stored, topology, env, self.changes, now)
        self.sessions = Deadlines()
        self.rebalances = Deadlines()  # to give up tasks
        self.cause = ""  # of the last rebalance, for the log
        # These are not written to the log, as in Kafka.
        self.reported: dict[str, Reported] = {}  # by member id
        self.shutdown_by: str | None = None  # the member that has asked to end the application
        self.endpoints = Endpoints(topology, self.planning.layout.partitions, now)
        self._new_cause = ""  # a change of this event that calls for a new target
        self._recalled: set[str] = set()  # members that must give up all tasks once

    @property
    def name(self) -> str:
        """The group's state, by Kafka's names."""
        target = self.planning.target
        if not self.roster.members:
            return "Empty"
        if self.planning.layout.problem:
            return "NotReady"
        if target.is_outdated:
            return "Assigning"
        return "Stable" if self.roster.is_stable_at(target.epoch) else "Reconciling"

    # -- members

    def restore(self, member: Member, now: Now) -> None:
        """Add a member that the log has. Its timers begin again."""
        self._put(member)
        self.renew_session(member, now)
        self._time_revocation(member, now)

    def set_profile(self, member_id: str, profile: Profile, now: Now) -> Member:
        """Add a member, or change the profile of one."""
        before = self.roster.members.get(member_id)
        if before is not None and before.profile == profile:
            return before
        if not self.roster.members:
            self.planning.gather(now)
        member = Member(member_id, profile, Current() if before is None else before.current)
        self._put(member)
        self.changes.save(records.profile(self.group_id, member_id, profile))
        if before is None:
            self._new_cause = f"{name_of(member)} joins"
        elif before.profile.process_id != profile.process_id:
            self._new_cause = f"{name_of(member)} has another process"
        return member

    def set_current(self, member: Member, current: Current, now: Now) -> Member:
        """Change a member's epoch and tasks."""
        member = Member(member.id, member.profile, current)
        self._put(member)
        self.changes.save(records.current(self.group_id, member.id, current))
        self._time_revocation(member, now)
        return member

    def replace(self, old: Member, member_id: str, profile: Profile, now: Now) -> Member:
        """Give the place of a member that runs nothing to its successor, which may have the same id.

        The successor keeps the tasks, but for those that another member of its process holds.
        """
        target = self.planning.target
        part = target.assignments.get(old.id, NO_TASKS)
        self._drop(old)
        is_held = self.roster.of_process(profile.process_id).is_held

        def free(tasks: HeldTasks) -> HeldTasks:
            return held_from(
                {id: [n for n in some if not is_held(id, n)] for id, some in tasks.items()}, JOIN_EPOCH
            )

        self.changes.save(records.profile(self.group_id, member_id, profile))
        target.give(member_id, part)
        kept = Current(state=MemberState.UNRELEASED, assigned=Held(*map(free, old.current.assigned)))
        member = self.set_current(Member(member_id, profile), kept, now)
        if profile.process_id != old.profile.process_id:
            self._new_cause = f"{name_of(member)} has another process"
        return member

    def keep_for_successor(self, member: Member, now: Now) -> None:
        """Let a static member leave with its tasks."""
        current = member.current
        self.set_current(member, Current(STATIC_LEAVE_EPOCH, current.epoch, assigned=current.assigned), now)
        self.reported.pop(member.id, None)
        self.cause = f"{name_of(member)} has left, and keeps its tasks"

    def remove(self, member: Member) -> None:
        """Remove a member. Its tasks are free at once."""
        self._drop(member)
        self._new_cause = f"{name_of(member)} has left"
        if not self.roster.members:  # the group may be deleted before work for it ends
            self.planning.target.abandon()
            self.shutdown_by = None

    def report(self, member: Member, offsets: TaskOffsets | None, end_offsets: TaskOffsets | None) -> None:
        """Keep the offsets of a member's tasks in the topology's subtopologies. None: unchanged."""
        subtopologies = self.planning.topology.subtopologies

        def known(
            of: TaskOffsets,
        ) -> TaskOffsets:  # with the topology's strings, so that each takes a fixed size
            return {
                (subtopologies[id].subtopology_id, at): sum
                for (id, at), sum in of.items()
                if id in subtopologies
            }

        before = self.reported.get(member.id, Reported())
        self.reported[member.id] = Reported(
            before.offsets if offsets is None else known(offsets),
            before.end_offsets if end_offsets is None else known(end_offsets),
        )

    def shut_down(self, member: Member) -> None:
        """Tell all members to end, until the group is empty."""
        if self.shutdown_by is None:
            self.shutdown_by = member.id
            self.changes.log("application shuts down", member=member.id, client_id=member.profile.client_id)

    def renew_session(self, member: Member, now: Now) -> None:
        """Let a member's session begin again."""
        timeout_ms = self.env.config_of(self.group_id).streams_session_timeout_ms
        self.sessions.set(member.id, now.monotonic + timeout_ms / 1000)

    def recall_tasks(self) -> None:
        """Have every member give up all of its tasks once."""
        self._recalled = set(self.roster.members)
        self._new_cause = "all tasks are recalled"

    def _put(self, member: Member) -> None:
        self.roster.put(member)
        self.endpoints.put(member)

    def _drop(self, member: Member) -> None:
        self.roster.remove(member)
        self.planning.target.drop(member.id)
        self.sessions.drop(member.id)
        self.rebalances.drop(member.id)
        self.reported.pop(member.id, None)
        self.endpoints.remove(member.id)
        self._recalled.discard(member.id)

    def _time_revocation(self, member: Member, now: Now) -> None:
        if member.current.state is MemberState.UNREVOKED:
            self.rebalances.set(member.id, now.monotonic + member.profile.rebalance_timeout_ms / 1000)
        else:
            self.rebalances.drop(member.id)

    # -- epochs and assignments

    def update_target(self, now: Now) -> None:
        """Raise the group epoch if needed, and compute its target unless that must wait."""
        planning = self.planning
        if planning.advance(now, changed=bool(self._new_cause), is_empty=not self.roster.members):
            self.cause, self._new_cause = self._new_cause or "its topics or configs have changed", ""
        self.endpoints.follow(planning.topology, planning.layout.partitions)
        planning.update_target(self.roster.members, self.reported, now)

    def reconcile(self, member: Member, owned: Assignment | None, now: Now) -> Member:
        """Move a member one step towards the target."""
        current, target = member.current, self.planning.target
        if member.id in self._recalled:
            self._recalled.remove(member.id)
            after = self._step(member, current.epoch, NO_TASKS, owned)
            if after.state is MemberState.UNREVOKED:
                return self.set_current(member, after, now)
        if current.state is MemberState.STABLE and current.epoch == target.epoch:
            return member
        after = self._step(member, target.epoch, target.assignments.get(member.id, NO_TASKS), owned)
        if after._replace(previous_epoch=current.previous_epoch) == current:
            return member
        return self.set_current(member, after, now)

    def _step(self, member: Member, epoch: int, wanted: Assignment, owned: Assignment | None) -> Current:
        process = self.roster.of_process(member.profile.process_id)
        return reconcile(
            member.current,
            epoch,
            wanted,
            owned,
            is_active=self.roster.active.is_held,
            is_in_process=process.is_held,
        )


def name_of(member: Member) -> str:
    """Return a member's name for the log."""
    profile = member.profile
    return profile.instance_id or f"{profile.client_id} ({member.id})"

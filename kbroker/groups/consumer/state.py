"""`GroupState`: the members, target and timers of a consumer group, and the steps that requests of both protocols share.

Each step changes memory and notes its records. `changes` hands out those of one event as one `Save`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from kbroker.cooperative import Work
from kbroker.coordination.record_building import size_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.changes import Changes
from kbroker.groups.consumer import assignors, patterns, planning, records
from kbroker.groups.consumer.events import Partitions
from kbroker.groups.consumer.member import Current, Member, MemberState, Profile, reconcile
from kbroker.groups.consumer.patterns import Matches
from kbroker.groups.consumer.roster import Roster
from kbroker.groups.consumer.subscriptions import Subscriptions
from kbroker.groups.deadlines import Deadlines
from kbroker.groups.events import Now
from kbroker.groups.group import GroupEnvironment
from kbroker.groups.held import JOIN_EPOCH, STATIC_LEAVE_EPOCH, held_from
from kbroker.groups.records import Record
from kbroker.groups.refusals import RAISE_LIMIT, Refusals
from kbroker.groups.target import NOTHING, Assignment, Planned, Target

# Topics that all patterns of a group match, each pattern's counted: some 50 MB. A member beyond it is refused.
MATCHES_MAX = 1_000_000

_NO_PROFILE = Profile()


class Matched(NamedTuple):
    """Event: a pattern was matched against all topics."""

    pattern: str
    matches: Matches


class GroupState:
    """Everything that a consumer group remembers."""

    def __init__(self, group_id: str, stored: records.StoredGroup, env: GroupEnvironment) -> None:
        self.group_id = group_id
        self.env = env
        self.roster = Roster()
        self.changes = Changes()
        self.target = Target(group_id, stored.target, records.TARGETS, env.topics, self.changes)
        self.refusals = Refusals()
        self.sessions = Deadlines()
        self.rebalances = Deadlines()  # to give up partitions; of a classic member also to join and to sync
        self._subscriptions = Subscriptions(self.target, stored.patterns)
        self.cause = ""  # of the last rebalance, for the log
        self._new_cause = ""  # a change of this event that calls for a new target
        self._matching: set[str] = set()  # patterns that are being matched
        self._recalled: set[str] = set()  # members that must give up all partitions once

    @property
    def name(self) -> str:
        """The group's state, by Kafka's names."""
        if not self.roster.members:
            return "Empty"
        if self.target.is_outdated:
            return "Assigning"
        return "Stable" if self.roster.is_stable_at(self.target.epoch) else "Reconciling"

    @property
    def assignor(self) -> str:
        """The assignor that most members name, else the broker's first."""
        enabled = assignors.enabled(self.env.settings.group_consumer_assignors)
        return max(enabled, key=self.roster.assignors.__getitem__)

    # -- members

    def restore(self, member: Member, now: Now) -> None:
        """Add a member that the log has. Its timers begin again."""
        member = member._replace(profile=self._with_shared_topics(member.profile))
        self._subscriptions.change(_NO_PROFILE, member.profile)
        self.roster.put(member)
        self.renew_session(member, now)
        self._time_revocation(member, now)

    def check_room(self) -> None:
        """Raise GROUP_MAX_SIZE_REACHED unless one more member may join."""
        size_max = self.env.settings.group_consumer_max_size
        if len(self.roster.members) >= size_max:
            raise KafkaError(
                ErrorCode.GROUP_MAX_SIZE_REACHED,
                f"The consumer group has reached its maximum capacity of {size_max} members.",
            )

    def check_size(self, member_id: str, profile: Profile) -> None:
        """Raise INVALID_REQUEST if the key or the value of a member's record would take more than half of a batch."""
        record = records.profile(self.group_id, member_id, profile)
        if max(map(len, filter(None, record))) > (bytes_max := self.env.batch_bytes() // 2):
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                f"The subscription takes more than {bytes_max} bytes: subscribe by a pattern, or {RAISE_LIMIT}.",
            )

    def set_profile(self, member_id: str, profile: Profile) -> Member:
        """Add a member, or change the profile of one."""
        before = self.roster.members.get(member_id)
        if before is not None and before.profile == profile:
            return before
        profile = self._with_shared_topics(profile)
        old, assignor = _NO_PROFILE if before is None else before.profile, self.assignor
        member = Member(member_id, profile, Current() if before is None else before.current)
        self.roster.put(member)
        self.changes.save(records.profile(self.group_id, member_id, profile))
        self._resubscribe(old, profile)
        if before is None:
            self._new_cause = f"{_name_of(member)} joins"
        elif not _subscribe_alike(old, profile) or assignor != self.assignor:
            self._new_cause = f"{_name_of(member)} changes its subscription"
        return member

    def set_current(self, member: Member, current: Current, now: Now) -> Member:
        """Change a member's epoch and partitions."""
        member = Member(member.id, member.profile, current)
        self.roster.put(member)
        self.changes.save(records.current(self.group_id, member.id, current))
        self._time_revocation(member, now)
        return member

    def replace(self, old: Member, member_id: str, now: Now) -> Member:
        """Give the place of a static member to a new member id, without a new group epoch."""
        target = self.target.assignments.get(old.id, NOTHING)
        self._drop(old)
        member = Member(member_id, old.profile)
        self.changes.save(records.profile(self.group_id, member_id, old.profile))
        self.target.give(member_id, target)
        return self.set_current(member, Current(assigned=old.current.assigned), now)

    def keep_for_successor(self, member: Member, now: Now) -> None:
        """Let a static member leave with its partitions. Its successor may commit to them at any of its epochs."""
        kept = held_from(member.current.assigned, JOIN_EPOCH)
        self.set_current(member, Current(STATIC_LEAVE_EPOCH, member.current.epoch, assigned=kept), now)
        self.cause = f"{_name_of(member)} has left, and keeps its partitions"

    def remove(self, member: Member) -> None:
        """Remove a member. Its partitions are free at once."""
        self._drop(member)
        self._resubscribe(member.profile, _NO_PROFILE)
        self._new_cause = f"{_name_of(member)} has left"
        if not self.roster.members:  # the group may be deleted before work for it ends
            self.target.abandon()
            self._matching.clear()

    def _refuse(self, members: list[Member], reason: str) -> None:
        """Remove members whose records would fit no batch. Each hears the reason at its next request."""
        for member in members:
            self.remove(member)
            self.refusals.add(member.id, reason)
            self.changes.log(
                "member removed", member=member.id, client_id=member.profile.client_id, why=reason
            )
        self.advance_epoch()

    def renew_session(self, member: Member, now: Now) -> None:
        """Let a member's session begin again."""
        classic = member.profile.classic
        if classic is None:
            timeout_ms = self.env.config_of(self.group_id).consumer_session_timeout_ms
        else:
            timeout_ms = classic.session_timeout_ms
        self.sessions.set(member.id, now.monotonic + timeout_ms / 1000)

    def await_rebalance(self, member: Member, now: Now) -> None:
        """Give a member its rebalance timeout for its next step."""
        self.rebalances.set(member.id, now.monotonic + member.profile.rebalance_timeout_ms / 1000)

    def recall_partitions(self) -> None:
        """Have every member give up all of its partitions once."""
        self._recalled = set(self.roster.members)
        self._new_cause = "all partitions are recalled"

    def _with_shared_topics(self, profile: Profile) -> Profile:
        return profile._replace(topics=self.env.topics.shared(profile.topics))

    def _drop(self, member: Member) -> None:
        self.roster.remove(member)
        self.target.drop(member.id)
        self.sessions.drop(member.id)
        self.rebalances.drop(member.id)
        self._recalled.discard(member.id)

    def _resubscribe(self, before: Profile, after: Profile) -> None:
        if self._subscriptions.change(before, after):
            self.changes.save(records.pattern(self.group_id, before.pattern, None))

    def _time_revocation(self, member: Member, now: Now) -> None:
        if member.current.state is MemberState.UNREVOKED:
            self.await_rebalance(member, now)
        else:
            self.rebalances.drop(member.id)

    # -- patterns

    def match(self, pattern: str, may_describe: Callable[[str], bool] | None, now: Now) -> None:
        """Match a pattern against all topics, if that is due, with the rights of the member that subscribes to it."""
        version = self.env.topics.names_version
        refresh_ms = self.env.settings.group_consumer_regex_refresh_interval_ms
        if pattern in self._matching or not self._subscriptions.is_due(
            pattern, version, now.wall_ms, refresh_ms
        ):
            return

        def work(names: list[str]) -> Work[Matched]:
            topics = yield from patterns.matching(pattern, names, may_describe)
            topics = self._subscriptions.matched(pattern) if topics is None else topics
            return Matched(pattern, Matches(topics, now.wall_ms, version))

        self._matching.add(pattern)
        if (matched := self.changes.begin(work(self.env.topics.names()))) is not None:
            self.take_matches(matched)

    def take_matches(self, matched: Matched) -> None:
        """Subscribe the members with a pattern to the topics that it matched."""
        self._matching.discard(matched.pattern)
        pattern, matches = matched
        if matches.topics == self._subscriptions.matched(pattern):
            self._subscriptions.set_matches(pattern, matches)
            return
        record = records.pattern(self.group_id, pattern, matches)
        if reason := self._why_too_many(matched, record):
            self._refuse(
                [each for each in self.roster.members.values() if each.profile.pattern == pattern], reason
            )
        elif self._subscriptions.set_matches(pattern, matches):
            self.changes.save(record)
            self._new_cause = "a pattern matches other topics"

    def _why_too_many(self, matched: Matched, record: Record) -> str | None:
        count, bytes_max = len(matched.matches.topics), self.env.batch_bytes()
        if size_of([record]) > bytes_max:
            why = f"The names of the {count} topics that the pattern matches take more than {bytes_max} bytes"
            return f"{why}: use a narrower pattern, or {RAISE_LIMIT}."
        others = [
            len(each.topics) for name, each in self._subscriptions.matches.items() if name != matched.pattern
        ]
        if count + sum(others) > MATCHES_MAX:
            return f"The patterns of the group match over {MATCHES_MAX} topics in all: let members use the same pattern."
        return None

    # -- epochs and assignments

    def advance_epoch(self) -> None:
        """Raise the group epoch if members, subscriptions or subscribed topics have changed."""
        target = self.target
        if target.advance(changed=bool(self._new_cause), is_empty=not self.roster.members):
            self.cause, self._new_cause = self._new_cause or "subscribed topics have changed", ""
            self.changes.save(records.group_epoch(self.group_id, target.group_epoch, target.metadata_hash))

    def update_target(self, now: Now) -> None:
        """Raise the group epoch if needed, and compute its target unless the last one is too young."""
        self.advance_epoch()
        if not self.target.is_outdated:
            return
        plan = self.target.plan(
            now.wall_ms, self.env.config_of(self.group_id).consumer_assignment_interval_ms
        )
        if plan is None:
            return
        members, matches = list(self.roster.members.values()), dict(self._subscriptions.matches)
        work = planning.compute(plan, members, matches, assignors.ASSIGNORS[self.assignor], self.env)
        if (planned := self.changes.begin(work)) is not None:
            self.take_target(planned, now)

    def take_target(self, planned: Planned[Assignment], now: Now) -> None:
        """Install a computed target. If it is too large for some members, refuse these: the next heartbeat plans again."""
        if not self.target.finish(planned.plan):
            return
        members = self.roster.members
        if refused := [members[id] for id in planned.too_large if id in members]:
            why = f"The partitions that the member would get take more than {self.env.batch_bytes()} bytes"
            return self._refuse(refused, f"{why}: subscribe to fewer topics, or {RAISE_LIMIT}.")
        self.target.install(planned, members, now.wall_ms)

    def reconcile(self, member: Member, owned: Partitions | None, now: Now) -> Member:
        """Move a member one step towards the target. KafkaError if the steps before have refused it."""
        self.refusals.check(member.id)
        current, target = member.current, self.target
        if member.id in self._recalled:
            self._recalled.remove(member.id)
            after = reconcile(current, current.epoch, NOTHING, owned, self.roster.is_held)
            if after.state is MemberState.UNREVOKED:
                return self.set_current(member, after, now)
        if current.state is MemberState.STABLE and current.epoch == target.epoch == target.group_epoch:
            return member
        after = reconcile(current, target.epoch, self._wanted(member), owned, self.roster.is_held)
        if after._replace(previous_epoch=current.previous_epoch) == current:
            return member
        return self.set_current(member, after, now)

    def awaits_target(self, member: Member) -> bool:
        """Tell whether a new target for a member is about to come."""
        return self.target.is_outdated or member.profile.pattern in self._matching

    def _wanted(self, member: Member) -> Assignment:
        """Return a member's target. An outdated one may name topics to which the member subscribes no more."""
        wanted = self.target.assignments.get(member.id, NOTHING)
        if not self.target.is_outdated:
            return wanted
        topics, matched = member.profile.topics, self._subscriptions.matched(member.profile.pattern)
        names = {topic_id: self.env.topics.name_of(topic_id) for topic_id in wanted}
        return {id: wanted[id] for id, name in names.items() if name in topics or name in matched}

    # -- the whole group

    def all_records(self) -> list[Record]:
        """Return the records of a group without patterns."""
        group_id, target, members = self.group_id, self.target, self.roster.members.values()
        return [
            *(records.profile(group_id, each.id, each.profile) for each in members),
            records.group_epoch(group_id, target.group_epoch, target.metadata_hash),
            *target.all_records(),
            *(records.current(group_id, each.id, each.current) for each in members),
        ]

    def tombstones(self) -> list[Record]:
        """Return the records that remove the group."""
        group_id = self.group_id
        return [
            *(
                each
                for member_id in self.roster.members
                for each in records.TARGETS.member_tombstones(group_id, member_id)
            ),
            *(records.pattern(group_id, pattern, None) for pattern in self._subscriptions.matches),
            *records.TARGETS.group_tombstones(group_id),
        ]


def _name_of(member: Member) -> str:
    profile = member.profile
    return profile.instance_id or f"{profile.client_id} ({member.id})"


def _subscribe_alike(one: Profile, other: Profile) -> bool:
    return one.pattern == other.pattern and one.topics == other.topics

"""`GroupState` holds a consumer group's members and target assignment, and the logic that both protocols share.

Each method updates the in-memory state and adds its records to `changes`, which emits one `Save` per event.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from kbroker.cooperative import Work
from kbroker.coordination.record_building import size_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.changes import Changes
from kbroker.groups.consumer import assignors, patterns, planning, records
from kbroker.groups.consumer.events import Partitions
from kbroker.groups.consumer.member import Current, Member, Profile
from kbroker.groups.consumer.patterns import Matches
from kbroker.groups.consumer.roster import Roster
from kbroker.groups.consumer.subscriptions import Subscriptions
from kbroker.groups.context import GroupEnvironment
from kbroker.groups.events import Now
from kbroker.groups.members import MemberKind, Members
from kbroker.groups.records import Record
from kbroker.groups.refusals import RAISE_LIMIT, Refusals
from kbroker.groups.target import NOTHING, Assignment, Planned, Target

if TYPE_CHECKING:
    from kbroker.groups.consumer.withholding import ConsumerWithholding

# The maximum number of topics that a group's patterns may match, summed over the patterns. This many use about 50 MB of
# memory. Members whose pattern would exceed the limit are removed.
MATCHES_MAX = 1_000_000

_NO_PROFILE = Profile()
_KIND: MemberKind[Member] = MemberKind(
    holds="partitions",
    late="it did not take part in the rebalance within its rebalance timeout",
    nothing=NOTHING,
    profile_record=records.profile,
    current_record=records.current,
    session_timeout_ms=lambda member, config: (
        classic.session_timeout_ms
        if (classic := member.profile.classic)
        else config.consumer_session_timeout_ms
    ),
    is_classic=lambda member: member.profile.classic is not None,
)


class Matched(NamedTuple):
    """The event that delivers the result of matching a subscription pattern against all topics."""

    pattern: str
    matches: Matches


class GroupState:
    """The in-memory state of one consumer group."""

    def __init__(self, group_id: str, stored: records.StoredGroup, env: GroupEnvironment) -> None:
        self.group_id = group_id
        self.env = env
        self.roster = Roster()
        self.changes = Changes()
        self.target = Target(group_id, stored.target, records.TARGETS, env.topics, self.changes)
        self.members = Members(group_id, _KIND, self.roster, self.target, env, self.changes)
        self.refusals = Refusals()
        self._subscriptions = Subscriptions(self.target, stored.patterns)
        self._matching: set[str] = set()  # patterns that are being matched

    @property
    def assignor(self) -> str:
        """The enabled assignor that most members request, or the first enabled one if no member requests any."""
        enabled = assignors.enabled(self.env.settings.group_consumer_assignors)
        return max(enabled, key=self.roster.assignors.__getitem__)

    # -- Adding, changing and removing members

    def restore(self, member: Member, now: Now) -> None:
        """Add a member that was loaded from the log, and restart its timers."""
        member = member._replace(profile=self._with_shared_topics(member.profile))
        self._subscriptions.change(_NO_PROFILE, member.profile)
        self.members.restore(member, now)

    def check_room(self) -> None:
        """Raise GROUP_MAX_SIZE_REACHED unless one more member may join."""
        size_max = self.env.settings.group_consumer_max_size
        if len(self.members.by_id) >= size_max:
            raise KafkaError(
                ErrorCode.GROUP_MAX_SIZE_REACHED,
                f"The consumer group has reached its maximum capacity of {size_max} members.",
            )

    def check_size(self, member_id: str, profile: Profile) -> None:
        """Raise INVALID_REQUEST if the key or value of a member's record would take more than half of a record batch."""
        record = records.profile(self.group_id, member_id, profile)
        if max(map(len, filter(None, record))) > (bytes_max := self.env.batch_bytes() // 2):
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                f"The subscription exceeds {bytes_max} bytes. Subscribe with a pattern, or {RAISE_LIMIT}.",
            )

    def set_profile(self, member_id: str, profile: Profile) -> Member:
        """Add a member, or update an existing member's client details and subscription."""
        before = self.members.by_id.get(member_id)
        if before is not None and before.profile == profile:
            return before
        profile = self._with_shared_topics(profile)
        old, assignor = _NO_PROFILE if before is None else before.profile, self.assignor
        member = Member(member_id, profile, Current() if before is None else before.current)
        self.members.save_profile(member)
        self._resubscribe(old, profile)
        if before is not None and (not _subscribe_alike(old, profile) or assignor != self.assignor):
            self.members.rebalance_for(member, "changes its subscription")
        return member

    def replace(self, old: Member, member_id: str, now: Now) -> None:
        """Replace a static member with a new member id that keeps its partitions, without bumping the group epoch."""
        successor = Member(member_id, old.profile, Current(assigned=old.current.assigned))
        self.members.hand_over(old, successor)
        self.members.save_current(successor, now)

    def remove(self, member: Member, why: str | None = None) -> None:
        """Remove a member, and free its partitions immediately. `why` is the reason to log, unless it left voluntarily."""
        self.members.remove(member, why)
        self._resubscribe(member.profile, _NO_PROFILE)
        if not self.members.by_id:
            self._matching.clear()

    def _refuse(self, members: list[Member], reason: str, now: Now) -> None:
        """Remove members that exceed a size limit. Each gets `reason` as the error for its next request."""
        for member in members:
            self.remove(member, reason)
            self.refusals.add(member.id, reason)
        self.advance_epoch(now)

    def _with_shared_topics(self, profile: Profile) -> Profile:
        return profile._replace(topics=self.env.topics.shared(profile.topics))

    def _resubscribe(self, before: Profile, after: Profile) -> None:
        if self._subscriptions.change(before, after):
            self.changes.save(records.pattern(self.group_id, before.pattern, None))

    # -- Regex subscriptions

    def match(self, pattern: str, may_describe: Callable[[str], bool] | None, now: Now) -> None:
        """Start matching a pattern against all topics if its matches are stale.

        `may_describe` applies the member's ACLs.
        """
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
            self.take_matches(matched, now)

    def take_matches(self, matched: Matched, now: Now) -> None:
        """Subscribe a pattern's members to the matched topics, or remove those members if there are too many matches."""
        self._matching.discard(matched.pattern)
        pattern, matches = matched
        if matches.topics == self._subscriptions.matched(pattern):
            self._subscriptions.set_matches(pattern, matches)
            return
        record = records.pattern(self.group_id, pattern, matches)
        if reason := self._why_too_many(matched, record):
            self._refuse(
                [each for each in self.members.by_id.values() if each.profile.pattern == pattern], reason, now
            )
        elif self._subscriptions.set_matches(pattern, matches):
            self.changes.save(record)
            self.members.rebalance_for(None, "the topics that match a pattern have changed")

    def _why_too_many(self, matched: Matched, record: Record) -> str | None:
        count, bytes_max = len(matched.matches.topics), self.env.batch_bytes()
        if size_of([record]) > bytes_max:
            why = f"The names of the {count} topics that the pattern matches exceed {bytes_max} bytes"
            return f"{why}. Use a narrower pattern, or {RAISE_LIMIT}."
        others = [
            len(each.topics) for name, each in self._subscriptions.matches.items() if name != matched.pattern
        ]
        if count + sum(others) > MATCHES_MAX:
            return (
                f"The group's patterns match more than {MATCHES_MAX} topics in total. A topic is counted "
                "once for each distinct pattern that matches it. Use the same pattern for all members."
            )
        return None

    # -- Group epochs and target assignments

    def advance_epoch(self, now: Now) -> None:
        """Raise the group epoch if members, subscriptions or subscribed topics have changed."""
        target = self.target
        if target.advance(now.wall_ms, changed=bool(self.members.new_cause), is_empty=not self.members.by_id):
            self.members.epoch_rose("subscribed topics have changed")
            self.changes.save(records.group_epoch(self.group_id, target.group_epoch, target.metadata_hash))

    def update_target(self, now: Now) -> None:
        """Bump the group epoch if needed, and compute a new target assignment once the assignment interval has passed."""
        self.advance_epoch(now)
        if not self.target.is_outdated:
            return
        plan = self.target.plan(
            now.wall_ms, self.env.config_of(self.group_id).consumer_assignment_interval_ms
        )
        if plan is None:
            return
        members, matches = list(self.members.by_id.values()), dict(self._subscriptions.matches)
        work = planning.compute(plan, members, matches, assignors.ASSIGNORS[self.assignor], self.env)
        if (planned := self.changes.begin(work)) is not None:
            self.take_target(planned, now)

    def take_target(self, planned: Planned[Assignment], now: Now) -> None:
        """Install a computed target assignment.

        If some members' assignments are too large to store, remove those members instead. The next heartbeat then starts
        a new computation.
        """
        if not self.target.finish(planned.plan):
            return
        members = self.members.by_id
        if refused := [members[id] for id in planned.too_large if id in members]:
            why = f"The member's partition assignment would exceed {self.env.batch_bytes()} bytes"
            return self._refuse(refused, f"{why}. Subscribe to fewer topics, or {RAISE_LIMIT}.", now)
        self.target.install(planned, members, now.wall_ms)

    def reconcile(self, member: Member, owned: Partitions | None, now: Now) -> Member:
        """Move a member one step towards its target assignment.

        Raises KafkaError if the member was just removed for exceeding a size limit.
        """
        self.refusals.check(member.id)
        narrowed = self._still_subscribed(member) if self.target.is_outdated else None
        return self.members.reconcile(member, owned, now, narrowed)

    def withhold(self, withholding: ConsumerWithholding | None, now: Now) -> None:
        """Begin to withhold partitions, or end that if `withholding` is None."""
        self.roster.withhold(withholding)
        self.members.cap_rebalance_timeouts(inf if withholding is None else withholding.timeout_ms)
        if withholding is not None:
            withholding.begin(self.members, now)
            self.advance_epoch(now)
            withholding.last_until(self.target.group_epoch)

    def awaits_target(self, member: Member) -> bool:
        """Return whether the member is about to get a new target assignment."""
        return self.target.is_outdated or member.profile.pattern in self._matching

    def _still_subscribed(self, member: Member) -> Assignment:
        """Return a member's outdated target assignment, without the topics that it no longer subscribes to."""
        wanted = self.target.assignments.get(member.id, NOTHING)
        topics, matched = member.profile.topics, self._subscriptions.matched(member.profile.pattern)
        names = {topic_id: self.env.topics.name_of(topic_id) for topic_id in wanted}
        return {id: wanted[id] for id, name in names.items() if name in topics or name in matched}

    # -- Records for the whole group

    def all_records(self) -> list[Record]:
        """Return the records that store the whole group. The group must have no regex subscriptions."""
        group_id, target, members = self.group_id, self.target, self.members.by_id.values()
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
                for member_id in self.members.by_id
                for each in records.TARGETS.member_tombstones(group_id, member_id)
            ),
            *(records.pattern(group_id, pattern, None) for pattern in self._subscriptions.matches),
            *records.TARGETS.group_tombstones(group_id),
        ]


def _subscribe_alike(one: Profile, other: Profile) -> bool:
    return one.pattern == other.pattern and one.topics == other.topics

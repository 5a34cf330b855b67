"""The configs of a group (the GROUP resource).

Each field of `GroupOptions` declares one config.

The caller supplies the group's overrides and the broker's values.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Protocol

from kbroker.config.options import (
    BOOLEAN,
    DEAD_LETTER_TOPIC,
    INT,
    LIST,
    LONG,
    RECORD_LIMIT_ENABLE,
    RETRY_BACKOFF,
    RETRY_BACKOFF_MAX,
    STRING,
    BadValue,
    ConfigType,
    Option,
    option,
    options_of,
)

_DURATION = re.compile(
    r"([-+]?)P(?=.)(?:([-+]?\d+)D)?(?:T(?=.)(?:([-+]?\d+)H)?(?:([-+]?\d+)M)?(?:([-+]?\d+(?:[.,]\d{0,9})?)S)?)?",
    re.ASCII | re.IGNORECASE,
)
_BY_DURATION = "by_duration:"

# The upper limit for a retry backoff. Like a locked record, a record that waits for its retry holds back the share
# partition's start offset, so this limit equals the longest allowed lock duration.
RETRY_BACKOFF_MS_MAX = 3_600_000

# When partitions are added, one partition of `__consumer_offsets` stores this many new offsets for groups without members.
# Thousands of those groups may be abandoned, and each offset uses about 100 bytes of memory.
STOPPED_OFFSETS_MAX = 5000
# The protocol types whose members tell the broker which topics they read.
SUBSCRIBING = ("consumer", "streams")


def check_offset_reset(value: str) -> str | None:
    """Return why a value of `share.auto.offset.reset` is invalid, or None if it is valid."""
    if value in ("earliest", "latest"):
        return None
    if value.startswith(_BY_DURATION) and _DURATION.fullmatch(value[len(_BY_DURATION) :]):
        return None
    return "The value must be either 'earliest', 'latest' or of the format 'by_duration:<PnDTnHnMn.nS>'."


def duration_ms_of(reset: str) -> int:
    """Return the milliseconds in a valid `by_duration:` value. A negative duration counts as 0."""
    from decimal import Decimal  # imported lazily to keep startup fast

    found = _DURATION.fullmatch(reset.removeprefix(_BY_DURATION))
    assert found is not None
    sign, *parts = found.groups("0")
    units = (86_400_000, 3_600_000, 60_000, 1000)
    total = sum(Decimal(part.replace(",", ".")) * unit for part, unit in zip(parts, units, strict=True))
    return int(min(max(0, -total if sign == "-" else total), 2**62))


def _row(name: str, *, at_least: int, doc: str) -> Any:
    """Declare an integer group config whose default is the broker option `group.<name>`."""
    return option(name, INT, None, at_least=at_least, falls_back_to=[(f"group.{name}", 1)], doc=doc)


def _internal(name: str, kind: ConfigType, *, at_least: int | None = None) -> Any:
    """Declare an internal config, which Kafka accepts but neither lists nor documents."""
    return option(name, kind, None, at_least=at_least, internal=True, doc="Has no effect here.")


def check_dead_letter_topic(name: str) -> str | None:
    """Return why the name of a dead-letter topic is refused. The other rules are checked at each write."""
    return "DLQ topic name must not start with '__'" if name.startswith("__") else None


class GroupOptions:
    """The options of a group, one field each, ordered by the kind of group that they apply to."""

    consumer_session_timeout_ms = _row(
        "consumer.session.timeout.ms",
        at_least=1,
        doc="Maximum time that a member can go without sending a heartbeat before it is removed from the group.",
    )
    consumer_heartbeat_interval_ms = _row(
        "consumer.heartbeat.interval.ms", at_least=1, doc="Interval at which members send heartbeats."
    )
    consumer_assignment_interval_ms = _row(
        "consumer.assignment.interval.ms",
        at_least=0,
        doc="Minimum interval between partition assignment updates.",
    )
    share_session_timeout_ms = _row(
        "share.session.timeout.ms",
        at_least=1,
        doc="Maximum time that a member can go without sending a heartbeat before it is removed from the group.",
    )
    share_heartbeat_interval_ms = _row(
        "share.heartbeat.interval.ms", at_least=1, doc="Interval at which members send heartbeats."
    )
    share_assignment_interval_ms = _row(
        "share.assignment.interval.ms",
        at_least=0,
        doc="Minimum interval between partition assignment updates.",
    )
    share_record_lock_duration_ms = _row(
        "share.record.lock.duration.ms",
        at_least=1000,
        doc="How long a record remains locked for the member that fetched it.",
    )
    share_delivery_count_limit = _row(
        "share.delivery.count.limit", at_least=2, doc="Maximum number of delivery attempts for a record."
    )
    share_partition_max_record_locks = _row(
        "share.partition.max.record.locks",
        at_least=100,
        doc="Maximum number of in-flight records per partition.",
    )
    share_auto_offset_reset = option(
        "share.auto.offset.reset", STRING, "latest", check=check_offset_reset,
        doc="Where a share group starts reading a partition: `latest`, `earliest` or `by_duration:PT1H`.",
    )  # fmt: skip
    share_isolation_level = option(
        "share.isolation.level", STRING, "read_uncommitted", choices=("read_committed", "read_uncommitted"),
        doc="Whether records from open and aborted transactions are delivered.",
    )  # fmt: skip
    share_renew_acknowledge_enable = option(
        "share.renew.acknowledge.enable", BOOLEAN, True,
        doc="Whether a member can renew the lock on a record.",
    )  # fmt: skip
    record_limit_enable: bool = option(
        RECORD_LIMIT_ENABLE, BOOLEAN, False,
        doc="Whether to limit each fetch strictly to the consumer's max.poll.records, even if a producer "
        "batch has to be split.",
    )  # fmt: skip
    retry_backoff_ms: int = option(
        RETRY_BACKOFF, INT, 0, at_least=0, at_most=RETRY_BACKOFF_MS_MAX,
        doc="Delay before redelivering a record that was released or whose lock expired. The delay doubles "
        "with each further delivery. Set to 0 to redeliver immediately.",
    )  # fmt: skip
    retry_backoff_max_ms: int = option(
        RETRY_BACKOFF_MAX, INT, 60_000, at_least=1, at_most=RETRY_BACKOFF_MS_MAX,
        doc="Maximum delay before a record is redelivered.",
    )  # fmt: skip
    dead_letter_topic: str = option(
        DEAD_LETTER_TOPIC, STRING, "", check=check_dead_letter_topic,
        doc="Topic that receives a dead letter for each record that a share group rejects or that reaches "
        "the delivery limit. If empty, no dead letters are written.",
    )  # fmt: skip
    dead_letters_copy_record: bool = option(
        "errors.deadletterqueue.copy.record.enable", BOOLEAN, False,
        doc="Whether a dead letter includes the key and value of the original record, in addition to the "
        "headers that identify the record.",
    )  # fmt: skip
    streams_session_timeout_ms = _row(
        "streams.session.timeout.ms",
        at_least=1,
        doc="Maximum time that a member can go without sending a heartbeat before it is removed from the group.",
    )
    streams_heartbeat_interval_ms = _row(
        "streams.heartbeat.interval.ms", at_least=1, doc="Interval at which members send heartbeats."
    )
    streams_num_standby_replicas = _row(
        "streams.num.standby.replicas", at_least=0, doc="Number of standby replicas for each task's state."
    )
    streams_initial_rebalance_delay_ms = _row(
        "streams.initial.rebalance.delay.ms",
        at_least=0,
        doc="How long a new group waits for more members to join before the first rebalance.",
    )
    streams_assignment_interval_ms = _row(
        "streams.assignment.interval.ms", at_least=0, doc="Minimum interval between task assignment updates."
    )
    streams_assignor_name = option(
        "streams.assignor.name", STRING, "sticky", choices=("sticky",),
        doc="The task assignor to use.",
    )  # fmt: skip
    streams_rack_aware_assignment_tags = option(
        "streams.rack.aware.assignment.tags", LIST, (),
        falls_back_to=[("group.streams.rack.aware.assignment.tags", 1)],
        doc="Client tags that members of a streams group are expected to set. The assignor does not use these tags.",
    )  # fmt: skip
    streams_task_offset_interval_ms = option(
        "streams.task.offset.interval.ms", INT, None, at_least=1, internal=True,
        falls_back_to=[("group.streams.task.offset.interval.ms", 1)],
        doc="Interval at which members report their task offsets.",
    )  # fmt: skip
    streams_num_warmup_replicas = _internal("streams.num.warmup.replicas", INT, at_least=0)
    streams_acceptable_recovery_lag = option(
        "streams.acceptable.recovery.lag", LONG, None, at_least=0, internal=True,
        falls_back_to=[("group.streams.acceptable.recovery.lag", 1)],
        doc="Maximum lag at which members consider a task's state to be caught up.",
    )  # fmt: skip
    consumer_assignor_offload_enable = _internal("consumer.assignor.offload.enable", BOOLEAN)
    share_assignor_offload_enable = _internal("share.assignor.offload.enable", BOOLEAN)
    streams_assignor_offload_enable = _internal("streams.assignor.offload.enable", BOOLEAN)


GROUP_OPTIONS: dict[str, Option] = options_of(GroupOptions)


class BrokerValues(Protocol):
    """The broker's options by name."""

    def option(self, name: str) -> Option | None: ...

    def value(self, name: str) -> Any: ...


class GroupConfig(GroupOptions):
    """The effective configs of one group.

    An override is clamped to the broker's bounds, and a config without an override has the broker's value or the
    default.
    """

    def __init__(self, overrides: Mapping[str, str], broker: BrokerValues) -> None:
        for name, row in GROUP_OPTIONS.items():
            value = _override(row, overrides.get(name), broker)
            if value is None:
                value = broker.value(row.falls_back_to[0][0]) if row.falls_back_to else row.default
            setattr(self, row.attribute, value)


def _override(row: Option, text: str | None, broker: BrokerValues) -> Any:
    """Parse an override, or return None if it is missing or invalid.

    An integer is clamped to the broker's bounds, because they may have changed since the override was set.
    """
    try:
        value = None if text is None else row.parse(text)
    except BadValue:
        return None
    if value is not None and row.type is INT:
        least, most = bounds_of(row.name)
        value = value if broker.option(least) is None else max(value, broker.value(least))
        value = value if broker.option(most) is None else min(value, broker.value(most))
    return value


def bounds_of(name: str) -> tuple[str, str]:
    """Return the names of the broker options with a group config's minimum and maximum. Either option may not exist."""
    kind, _, rest = name.partition(".")
    if name == "streams.num.standby.replicas":
        return "", "group.streams.max.standby.replicas"
    if name == "streams.num.warmup.replicas":
        return "", "group.streams.max.warmup.replicas"
    if name == "share.partition.max.record.locks":
        return "group.share.min.partition.max.record.locks", "group.share.max.partition.max.record.locks"
    return f"group.{kind}.min.{rest}", f"group.{kind}.max.{rest}"


def stopped_groups_max(added_partitions: int) -> int:
    """Return how many groups without members, per partition of `__consumer_offsets`, get offsets in added partitions."""
    return max(STOPPED_OFFSETS_MAX // added_partitions, 1)

"""A group's configuration: the options of the resource GROUP. Each field is an option.

Knows the options; does not know where values come from.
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

# The longest pause before a retry. A record that waits holds its partition's start offset as a lock does, and no lock
# may be longer.
RETRY_BACKOFF_MS_MAX = 3_600_000


def check_offset_reset(value: str) -> str | None:
    """Why a share group's way to find its first offset is refused."""
    if value in ("earliest", "latest"):
        return None
    if value.startswith(_BY_DURATION) and _DURATION.fullmatch(value[len(_BY_DURATION) :]):
        return None
    return "The value must be either 'earliest', 'latest' or of the format 'by_duration:<PnDTnHnMn.nS>'."


def duration_ms_of(reset: str) -> int:
    """Return the time of a `by_duration:` that `check_offset_reset` has passed. A negative one is 0."""
    from decimal import Decimal  # few brokers need it, and every start would pay for it

    found = _DURATION.fullmatch(reset.removeprefix(_BY_DURATION))
    assert found is not None
    sign, *parts = found.groups("0")
    units = (86_400_000, 3_600_000, 60_000, 1000)
    total = sum(Decimal(part.replace(",", ".")) * unit for part, unit in zip(parts, units, strict=True))
    return int(min(max(0, -total if sign == "-" else total), 2**62))


def _row(name: str, *, at_least: int, doc: str) -> Any:
    """A number whose default is the broker's option of the same name behind "group."."""
    return option(name, INT, None, at_least=at_least, falls_back_to=[(f"group.{name}", 1)], doc=doc)


def _internal(name: str, kind: ConfigType, *, at_least: int | None = None) -> Any:
    """An option that Kafka takes and neither lists nor documents."""
    return option(name, kind, None, at_least=at_least, internal=True, doc="Has no effect here.")


def check_dead_letter_topic(name: str) -> str | None:
    """Return why the name of a dead-letter topic is refused. The other rules are checked at each write."""
    return "DLQ topic name must not start with '__'" if name.startswith("__") else None


class GroupOptions:
    """The options of a group, one field each, ordered by the kind of group that they apply to."""

    consumer_session_timeout_ms = _row(
        "consumer.session.timeout.ms", at_least=1, doc="A member that is silent for longer is taken for dead."
    )
    consumer_heartbeat_interval_ms = _row(
        "consumer.heartbeat.interval.ms", at_least=1, doc="How often members are told to be heard of."
    )
    consumer_assignment_interval_ms = _row(
        "consumer.assignment.interval.ms", at_least=0, doc="Least time between two assignments of partitions."
    )
    share_session_timeout_ms = _row(
        "share.session.timeout.ms", at_least=1, doc="A member that is silent for longer is taken for dead."
    )
    share_heartbeat_interval_ms = _row(
        "share.heartbeat.interval.ms", at_least=1, doc="How often members are told to be heard of."
    )
    share_assignment_interval_ms = _row(
        "share.assignment.interval.ms", at_least=0, doc="Least time between two assignments of partitions."
    )
    share_record_lock_duration_ms = _row(
        "share.record.lock.duration.ms",
        at_least=1000,
        doc="How long a record is kept for the one who fetched it.",
    )
    share_delivery_count_limit = _row(
        "share.delivery.count.limit", at_least=2, doc="How often a record is handed out at most."
    )
    share_partition_max_record_locks = _row(
        "share.partition.max.record.locks",
        at_least=100,
        doc="Records of a partition that may be out at once.",
    )
    share_auto_offset_reset = option(
        "share.auto.offset.reset", STRING, "latest", check=check_offset_reset,
        doc="Where a share group begins in a partition: `latest`, `earliest` or `by_duration:PT1H`.",
    )  # fmt: skip
    share_isolation_level = option(
        "share.isolation.level", STRING, "read_uncommitted", choices=("read_committed", "read_uncommitted"),
        doc="Whether records of open and aborted transactions are handed out.",
    )  # fmt: skip
    share_renew_acknowledge_enable = option(
        "share.renew.acknowledge.enable", BOOLEAN, True,
        doc="Whether a member may keep a record for longer.",
    )  # fmt: skip
    record_limit_enable: bool = option(
        RECORD_LIMIT_ENABLE, BOOLEAN, False,
        doc="Whether a fetch acquires at most the consumer's max.poll.records, even within a producer's batch.",
    )  # fmt: skip
    retry_backoff_ms: int = option(
        RETRY_BACKOFF, INT, 0, at_least=0, at_most=RETRY_BACKOFF_MS_MAX,
        doc="Pause before the second delivery of a record that was released or whose lock has ended. It doubles with "
        "each further delivery; 0: no pauses.",
    )  # fmt: skip
    retry_backoff_max_ms: int = option(
        RETRY_BACKOFF_MAX, INT, 60_000, at_least=1, at_most=RETRY_BACKOFF_MS_MAX,
        doc="Longest pause before a record is delivered again.",
    )  # fmt: skip
    dead_letter_topic: str = option(
        DEAD_LETTER_TOPIC, STRING, "", check=check_dead_letter_topic,
        doc="Topic that gets a letter for each record that a share group rejects or gives up; empty: none.",
    )  # fmt: skip
    dead_letters_copy_record: bool = option(
        "errors.deadletterqueue.copy.record.enable", BOOLEAN, False,
        doc="Whether a dead letter has the key and value of its record, beside the headers that name it.",
    )  # fmt: skip
    streams_session_timeout_ms = _row(
        "streams.session.timeout.ms", at_least=1, doc="A member that is silent for longer is taken for dead."
    )
    streams_heartbeat_interval_ms = _row(
        "streams.heartbeat.interval.ms", at_least=1, doc="How often members are told to be heard of."
    )
    streams_num_standby_replicas = _row(
        "streams.num.standby.replicas", at_least=0, doc="Copies of a task's state kept warm."
    )
    streams_initial_rebalance_delay_ms = _row(
        "streams.initial.rebalance.delay.ms", at_least=0, doc="How long a new group waits for more members."
    )
    streams_assignment_interval_ms = _row(
        "streams.assignment.interval.ms", at_least=0, doc="Least time between two assignments of tasks."
    )
    streams_assignor_name = option(
        "streams.assignor.name", STRING, "sticky", choices=("sticky",),
        doc="The assignor of tasks.",
    )  # fmt: skip
    streams_rack_aware_assignment_tags = option(
        "streams.rack.aware.assignment.tags", LIST, (),
        falls_back_to=[("group.streams.rack.aware.assignment.tags", 1)],
        doc="Client tags that members are told to have. The assignor does not look at them.",
    )  # fmt: skip
    streams_task_offset_interval_ms = option(
        "streams.task.offset.interval.ms", INT, None, at_least=1, internal=True,
        falls_back_to=[("group.streams.task.offset.interval.ms", 1)],
        doc="Time between two reports of the offsets of a member's tasks.",
    )  # fmt: skip
    streams_num_warmup_replicas = _internal("streams.num.warmup.replicas", INT, at_least=0)
    streams_acceptable_recovery_lag = option(
        "streams.acceptable.recovery.lag", LONG, None, at_least=0, internal=True,
        falls_back_to=[("group.streams.acceptable.recovery.lag", 1)],
        doc="The lag up to which members are told to take the state of a task for current.",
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
    """The values of one group's options: its overrides, within the broker's bounds, else the broker's values."""

    def __init__(self, overrides: Mapping[str, str], broker: BrokerValues) -> None:
        for name, row in GROUP_OPTIONS.items():
            value = _override(row, overrides.get(name), broker)
            if value is None:
                value = broker.value(row.falls_back_to[0][0]) if row.falls_back_to else row.default
            setattr(self, row.attribute, value)


def _override(row: Option, text: str | None, broker: BrokerValues) -> Any:
    """Return an override's value; None if there is none that parses. The bounds may have changed since it was set."""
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
    """The broker options that a group's option must lie between; either may not exist."""
    kind, _, rest = name.partition(".")
    if name == "streams.num.standby.replicas":
        return "", "group.streams.max.standby.replicas"
    if name == "streams.num.warmup.replicas":
        return "", "group.streams.max.warmup.replicas"
    if name == "share.partition.max.record.locks":
        return "group.share.min.partition.max.record.locks", "group.share.max.partition.max.record.locks"
    return f"group.{kind}.min.{rest}", f"group.{kind}.max.{rest}"

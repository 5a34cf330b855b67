"""Validation of the configs in CreateTopics and AlterConfigs requests, with Kafka's rules, error codes and messages.

The checks do no I/O. They receive the broker's settings and the current configs, and either return the changes to make
or raise KafkaError.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from kbroker.config import tiering
from kbroker.config.alter import APPEND, DELETE, SET, SUBTRACT, ConfigOp, altered
from kbroker.config.client_metrics import check_subscription
from kbroker.config.groups import GROUP_OPTIONS, GroupConfig, bounds_of
from kbroker.config.listeners import PREFIX
from kbroker.config.options import (
    INT,
    LIST,
    PER_BROKER,
    READ_ONLY,
    RETRY_BACKOFF,
    RETRY_BACKOFF_MAX,
    Option,
    ResourceType,
)
from kbroker.config.topics import TOPIC_OPTIONS, TopicConfig
from kbroker.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from kbroker.config.settings import Settings

_OPERATIONS = {APPEND: "APPEND", SUBTRACT: "SUBTRACT"}

# At run time, keys and trusted certificates can be changed only with a listener prefix. The other TLS and SASL options
# can also be changed without that prefix.
_PER_LISTENER = ("ssl.key.", "ssl.keystore.", "ssl.truststore.")

# Each cleaner thread's share of log.cleaner.dedupe.buffer.size must exceed this size. With a tiny buffer, a compaction
# pass covers the keys of only one batch, so a log of a million batches needs a million passes.
CLEANER_BUFFER_BYTES = 1 << 20


def check_topic_value(name: str, value: str | None) -> None:
    """Raise INVALID_CONFIG unless `name` is a topic config and `value` is valid for it."""
    row = TOPIC_OPTIONS.get(name)
    if row is None:
        raise _unknown(name)
    if value is None:
        raise _invalid(f"Null value not supported for topic configs: {name}")
    why = row.refusal(value)
    if why is not None:
        raise _invalid(why)


def check_topic(settings: Settings, configs: Mapping[str, str | None]) -> dict[str, str]:
    """Validate and return the configs of a new topic. Raises INVALID_CONFIG for an invalid or contradictory config."""
    for name in configs:
        if name not in TOPIC_OPTIONS:
            raise _unknown(name)
    for name, value in configs.items():
        check_topic_value(name, value)
    overrides = {name: value for name, value in configs.items() if value is not None}
    _check_together(settings.topic_config(overrides))
    if overrides:
        _check_tiering(settings, {}, overrides)
    return overrides


def check_alter(
    settings: Settings,
    type: int,
    name: str,
    ops: Sequence[ConfigOp],
    current: Mapping[str, str],
    *,
    replace: bool = False,
) -> list[ConfigOp]:
    """Validate a request to alter a resource's configs, and return the operations to propose to the controller.

    `current` holds the configs that are set now. With `replace`, they are discarded before `ops` are applied. Each
    returned APPEND or SUBTRACT carries the config's default as its `base`.
    """
    names = [op.name for op in ops]
    if len(set(names)) < len(names):
        raise _wrong("Error due to duplicate config keys")
    for op in ops:
        if op.op not in (SET, DELETE, APPEND, SUBTRACT):
            raise _wrong(f"Unknown operation {op.op} for {op.name}")
        if op.op != DELETE and op.value is None:
            raise _wrong(f"Null value not supported for : {op.name}")
    if type == ResourceType.TOPIC:
        return _check_alter_topic(settings, name, ops, current, replace=replace)
    if type == ResourceType.BROKER:
        return _check_alter_broker(settings, name, ops, {} if replace else current)
    if type == ResourceType.GROUP:
        return _check_alter_group(settings, name, ops, {} if replace else current)
    if type == ResourceType.CLIENT_METRICS:
        return _check_alter_client_metrics(name, ops, {} if replace else current)
    raise _wrong(f"Unknown resource type {type}")


def _check_alter_topic(
    settings: Settings, topic: str, ops: Sequence[ConfigOp], current: Mapping[str, str], *, replace: bool
) -> list[ConfigOp]:
    if not topic:
        raise _wrong("Default topic resources are not allowed.")
    based = []
    for op in ops:
        row = TOPIC_OPTIONS.get(op.name)
        if row is None and op.op != DELETE:
            raise _unknown(op.name)
        if row is not None and op.op in _OPERATIONS:
            if row.type is not LIST:
                raise _invalid(f"Can't {_OPERATIONS[op.op]} to key {op.name} because its type is not LIST.")
            op = op._replace(base=row.default_text or "")
        based.append(op)
    after = altered({} if replace else current, based)
    for name in _set_by(based):
        why = TOPIC_OPTIONS[name].refusal(after[name])
        if why is not None:
            raise _invalid(why)
    _check_together(settings.topic_config(after))
    _check_tiering(settings, current, after)
    return based


def _check_together(config: TopicConfig) -> None:
    """Raise INVALID_CONFIG if the minimum compaction lag exceeds the maximum, counting the broker's defaults."""
    low, high = config.min_compaction_lag_ms, config.max_compaction_lag_ms
    if low > high:
        raise _invalid(
            f"conflict topic config setting min.compaction.lag.ms ({low}) > max.compaction.lag.ms ({high})"
        )


def _check_tiering(settings: Settings, before: Mapping[str, str], after: Mapping[str, str]) -> None:
    """Raise INVALID_CONFIG if a change to a topic breaks a rule of tiered storage.

    A bucket is required only to turn tiering on. A cluster that was restored as a rehearsal (a drill) has tiered
    topics, but no bucket of its own.
    """
    if tiering.is_tiered(after) and not tiering.is_tiered(before) and not settings.kbroker_bucket_url:
        raise _invalid(tiering.refusal_without_bucket(settings.node_id))
    if why := tiering.refusal_of_switch(before, after) or _new_contradiction(settings, before, after):
        raise _invalid(why)


def _new_contradiction(settings: Settings, before: Mapping[str, str], after: Mapping[str, str]) -> str | None:
    """Return the first conflict between tiering configs that this change introduces, or None.

    Existing conflicts, which a changed broker default can cause, do not block the change.
    """
    known = set(_contradictions(settings, before))
    return next((each for each in _contradictions(settings, after) if each not in known), None)


def _contradictions(settings: Settings, overrides: Mapping[str, str]) -> Iterator[str]:
    if not tiering.is_tiered(overrides):
        return
    # Resolve the config as if the topic were not tiered, because `TopicConfig` drops `compact` for tiered topics.
    config = settings.topic_config({**overrides, tiering.REMOTE_STORAGE_ENABLE: "false"})
    if config.compacted:
        yield tiering.NOT_COMPACTED
    limits = (
        ("retention.bytes", config.retention_bytes, config.local_retention_bytes),
        ("retention.ms", config.retention_ms, config.local_retention_ms),
    )
    for name, total, local in limits:
        invalid = f"Invalid value {local} for configuration local.{name}: Value must not be"
        if total >= 0 and local == -1:
            yield f"{invalid} -1 as {name} value is set as {total}."
        elif 0 <= total < local:
            yield f"{invalid} more than {name} property value: {total}"
    for name, total, local in limits:
        if config.remote_log_copy_disable and local not in (tiering.AS_TOTAL, total):
            yield (
                f"When `{tiering.COPY_DISABLE}` is set to true, the `local.{name}` and `{name}` must be set to "
                "the identical value because there will be no more logs copied to the remote storage."
            )


def _check_alter_broker(
    settings: Settings, broker: str, ops: Sequence[ConfigOp], current: Mapping[str, str]
) -> list[ConfigOp]:
    _check_broker_name(settings, broker)
    based = []
    for op in ops:
        if op.op in _OPERATIONS:
            row = _broker_option(settings, op.name)
            if row.type is not LIST:
                raise _invalid(
                    f"Config value {_OPERATIONS[op.op].lower()} is not allowed for config key: {op.name}"
                )
            op = op._replace(base=row.default_text or "")
        based.append(op)
    changed = [(name, _broker_option(settings, name)) for name in _set_by(based)]
    for name, _ in changed:
        _check_listener(settings, name)
    _check_dynamic(changed, all_brokers=broker == "")
    after = altered(current, based)
    for name, row in changed:
        why = row.refusal(after[name])
        if why is not None:
            raise _wrong(why)
        if (
            any(f"${{{provider}:" in after[name] for provider in settings.value("config.providers"))
            and not row.inert
        ):
            raise _wrong(f"{name}: config.providers are resolved only at startup. Set the value directly")
    _check_brokers_together(settings, after)
    if broker and any(endpoint.has_sasl for endpoint in settings.listeners):
        from kbroker.config.sasl import refusal_of_dynamic

        if why := refusal_of_dynamic(settings, after):
            raise _wrong(why)
    return based


def _check_brokers_together(settings: Settings, after: Mapping[str, str]) -> None:
    """Check the constraints between broker options, using the values in `after` or else the broker's current values."""

    def value(name: str) -> Any:
        row = _broker_option(settings, name)
        return row.parse(after[name]) if name in after else settings.value(name)

    if "cordoned.log.dirs" in after and not all(map(settings.names_log_dir, value("cordoned.log.dirs"))):
        raise _wrong(f"cordoned.log.dirs must be * or this broker's log directory, {settings.log_dir}")
    if value("max.connections") < 1:
        raise _wrong("Invalid max.connections 0")
    if "log.cleaner.threads" in after and value("log.cleaner.threads") < 1:
        raise _wrong("log.cleaner.threads must be at least 1 while the broker is running")
    buffer, threads = "log.cleaner.dedupe.buffer.size", "log.cleaner.threads"
    if buffer in after or threads in after:
        share = value(buffer) // max(value(threads), 1)
        if share <= CLEANER_BUFFER_BYTES:
            raise _wrong(
                f"{buffer} must be more than {CLEANER_BUFFER_BYTES} bytes per cleaner thread ({threads}), but is "
                f"{share} bytes per thread"
            )
    if value("max.connections.per.ip") == 0 and not value("max.connections.per.ip.overrides"):
        raise _wrong(
            "max.connections.per.ip can be set to zero only if max.connections.per.ip.overrides property is set."
        )
    for name in ("log.retention.ms", "log.retention.bytes"):
        local = name.replace("log.", "log.local.")
        if name in after or local in after:
            limit = settings.topic_config({}).retention_ms if value(name) is None else value(name)
            if 0 <= limit < value(local):
                raise _wrong(
                    f"Invalid value {value(local)} for configuration {local}: Value must not be more than {name} "
                    f"property value: {limit}"
                )
    for name in ("consumer", "share", "streams"):
        interval = f"group.{name}.assignment.interval.ms"
        least, most = (f"group.{name}.{end}.assignment.interval.ms" for end in ("min", "max"))
        if interval in after and not value(least) <= value(interval) <= value(most):
            raise _wrong(f"{interval} must be between {least} ({value(least)}) and {most} ({value(most)})")


def _check_alter_group(
    settings: Settings, group: str, ops: Sequence[ConfigOp], current: Mapping[str, str]
) -> list[ConfigOp]:
    if not group:
        raise _wrong("Default group resources are not allowed.")
    _check_no_lists(ops)
    for name in _set_by(ops):
        if name not in GROUP_OPTIONS:
            raise _invalid(f"Unknown group config name: {name}{_near_group_options(name)}")
    after = altered(current, ops)
    for name in _set_by(ops):
        why = GROUP_OPTIONS[name].refusal(after[name])
        if why is not None:
            raise _invalid(why)
    for name in _set_by(ops):
        if GROUP_OPTIONS[name].type is INT:
            _check_bounds(settings, name, int(after[name]))
    _check_sessions(settings, after)
    _check_backoff(GroupConfig(after, settings))
    return list(ops)


def _near_group_options(name: str) -> str:
    """Return a "did you mean" hint for an unknown group config. A name without a prefix may match several group types."""
    kinds = ("consumer", "share", "streams")
    prefixed = [each for kind in kinds if (each := f"{kind}.{name}") in GROUP_OPTIONS]
    return f": did you mean {' or '.join(prefixed)}?" if prefixed else _near(name, GROUP_OPTIONS)


def _check_bounds(settings: Settings, name: str, value: int) -> None:
    """Raise INVALID_CONFIG if a group config is outside the minimum and maximum that the broker sets for it."""
    least, most = bounds_of(name)
    if settings.option(least) is not None and value < settings.value(least):
        raise _invalid(
            f"{name} must be greater than or equal to {least} ({settings.value(least)} on this broker)"
        )
    if settings.option(most) is not None and value > settings.value(most):
        raise _invalid(f"{name} must be less than or equal to {most} ({settings.value(most)} on this broker)")


def _check_sessions(settings: Settings, values: Mapping[str, str]) -> None:
    """Raise INVALID_CONFIG unless each session timeout is longer than its heartbeat interval."""
    for kind in ("consumer", "share", "streams"):
        names = f"{kind}.session.timeout.ms", f"{kind}.heartbeat.interval.ms"
        session, heartbeat = (int(values.get(name) or settings.value(f"group.{name}")) for name in names)
        if session <= heartbeat:
            raise _invalid(f"{names[0]} must be greater than {names[1]}")


def _check_backoff(config: GroupConfig) -> None:
    first, longest = config.retry_backoff_ms, config.retry_backoff_max_ms
    if first > longest:
        raise _invalid(
            f"{RETRY_BACKOFF} ({first}) must not be greater than {RETRY_BACKOFF_MAX} ({longest}). Lower "
            "the first option, or raise the second"
        )


def _check_alter_client_metrics(
    subscription: str, ops: Sequence[ConfigOp], current: Mapping[str, str]
) -> list[ConfigOp]:
    if not subscription:
        raise _wrong("Subscription name can't be empty")
    _check_no_lists(ops)
    after = altered(current, ops)
    check_subscription({name: after[name] for name in _set_by(ops)})
    return list(ops)


def _check_no_lists(ops: Sequence[ConfigOp]) -> None:
    """Reject APPEND and SUBTRACT, which are not supported for group and client metrics configs, as in Kafka."""
    for op in ops:
        if op.op in _OPERATIONS:
            raise _invalid(f"Can't {_OPERATIONS[op.op]} to key {op.name} because its type is not LIST.")


def _broker_option(settings: Settings, name: str) -> Option:
    """Return the declaration of a broker option, or raise INVALID_CONFIG if the name is unknown.

    Kafka accepts unknown names for its plug-ins, but kbroker has no plug-ins.
    """
    row = settings.option(name)
    if row is None:
        from kbroker.config.names import nearest

        raise _invalid(f"Unknown config name: {name}{nearest(name)}")
    if row.of_plugin:
        raise _invalid(f"Unknown config name: {name}. Plug-ins are not supported")
    return row


def _check_listener(settings: Settings, name: str) -> None:
    """Reject a per-listener option whose listener does not exist or is not written in lowercase.

    Kafka accepts and ignores such an option, so a certificate renewal appears to succeed while the old certificate is
    still served.
    """
    if not name.startswith(PREFIX):
        return
    given, _, rest = name.removeprefix(PREFIX).partition(".")
    there = [endpoint.listener for endpoint in settings.listeners]
    names = dict.fromkeys(each.lower() for each in (*there, *(settings.controller_listener_names or ())))
    if given in names:
        return
    from difflib import get_close_matches

    near = get_close_matches(given.lower(), names, 1, 0.6)
    hint = f"did you mean {PREFIX}{near[0]}.{rest}?" if near else f"use one of {', '.join(names)}"
    raise _invalid(f"Unknown config name: {name}. There is no listener {given}: {hint}")


def _check_broker_name(settings: Settings, broker: str) -> None:
    if broker and not (broker.isascii() and broker.isdigit()):
        raise _wrong(f"Node id must be an integer, but it is: {broker}")
    if broker and broker != str(settings.node_id):
        raise _wrong(f"Unexpected broker id, expected {settings.node_id}, but received {broker}")


def _check_dynamic(rows: Sequence[tuple[str, Option]], *, all_brokers: bool) -> None:
    fixed = [name for name, row in rows if row.dynamic == READ_ONLY]
    if fixed:
        raise _wrong(f"Cannot update these configs dynamically: [{', '.join(fixed)}]")
    single = [name for name, row in rows if row.dynamic == PER_BROKER]
    bare = [name for name in single if name.startswith(_PER_LISTENER)]
    if bare:
        raise _wrong(
            "These security configs can be dynamically updated only per-listener using the listener prefix: "
            f"[{', '.join(bare)}]"
        )
    if single and all_brokers:
        raise _wrong(
            "Cannot update these configs at default cluster level, broker id must be specified: "
            f"[{', '.join(single)}]"
        )


def _set_by(ops: Iterable[ConfigOp]) -> list[str]:
    return [op.name for op in ops if op.op != DELETE]


def _unknown(name: str) -> KafkaError:
    """Return Kafka's error for an unknown topic config, with a hint at the config that may have been meant."""
    from kbroker.config.names import nearest_of_topic

    return _invalid(f"Unknown topic config name: {name}{nearest_of_topic(name)}")


def _near(name: str, options: Iterable[str]) -> str:
    from difflib import get_close_matches

    near = get_close_matches(name, options, 1, 0.6)
    return f": did you mean {near[0]}?" if near else ""


def _invalid(why: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_CONFIG, why)


def _wrong(why: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_REQUEST, why)

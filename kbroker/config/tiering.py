"""The topic configs of tiered storage, and Kafka's rules for them. Pure.

A request is checked against a state that another may change first, and the brokers' defaults may change at any time.
So the two rules that protect records do not rest on that check:

- The cluster's state applies `refusal_of_switch` to each change, so no archive is dropped unasked.
- `TopicConfig` takes `compact` out of a tiered topic's policy, wherever it comes from.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from kbroker.config.alter import members_of

if TYPE_CHECKING:
    from kbroker.config.settings import Settings

REMOTE_STORAGE_ENABLE = "remote.storage.enable"
COPY_DISABLE = "remote.log.copy.disable"
DELETE_ON_DISABLE = "remote.log.delete.on.disable"
# As a value of `local.retention.*`: that of `retention.*`.
AS_TOTAL = -2

_POLICY = "cleanup.policy"
_COMPACTED = "Remote log storage only supports topics with cleanup.policy=delete or cleanup.policy being an empty list."
_KEEPS_ARCHIVE = (
    "It is invalid to disable remote storage without deleting remote data. If you want to keep the remote data and turn "
    "to read only, please set `remote.storage.enable=true,remote.log.copy.disable=true`. If you want to disable remote "
    "storage and delete all remote data, please set `remote.storage.enable=false,remote.log.delete.on.disable=true`."
)


def is_tiered(configs: Mapping[str, str | None]) -> bool:
    """Tell whether a topic with these overrides is tiered. The option has no default for all topics."""
    return _is_true(configs.get(REMOTE_STORAGE_ENABLE))


def refusal_without_bucket(broker: int) -> str:
    """Return Kafka's refusal of a tiered topic, and the fix."""
    return (
        "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote log storage. "
        f"Set kbroker.bucket.url on every broker: broker {broker} has none."
    )


def refusal_of_switch(before: Mapping[str, str], after: Mapping[str, str]) -> str | None:
    """Return why a topic's overrides may not change so, whatever the brokers' defaults are."""
    if is_tiered(after):
        return _COMPACTED if "compact" in members_of(after.get(_POLICY, "")) else None
    return _KEEPS_ARCHIVE if is_tiered(before) and not _is_true(after.get(DELETE_ON_DISABLE)) else None


def new_contradiction(settings: Settings, before: Mapping[str, str], after: Mapping[str, str]) -> str | None:
    """Return the first contradiction that a change brings. One that a later default has brought blocks no change."""
    known = set(_contradictions(settings, before))
    return next((each for each in _contradictions(settings, after) if each not in known), None)


def defaults_for(own: Mapping[str, str], defaults: Mapping[str, str]) -> dict[str, str]:
    """Return the defaults of topics as they apply to one with these overrides."""
    if not is_tiered(own) or _POLICY not in defaults:
        return dict(defaults)
    return {
        **defaults,
        _POLICY: ",".join(each for each in members_of(defaults[_POLICY]) if each != "compact"),
    }


def _contradictions(settings: Settings, overrides: Mapping[str, str]) -> Iterator[str]:
    if not is_tiered(overrides):
        return
    config = settings.topic_config({**overrides, REMOTE_STORAGE_ENABLE: "false"})  # with the policy as given
    if config.compacted:
        yield _COMPACTED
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
        if config.remote_log_copy_disable and local not in (AS_TOTAL, total):
            yield (
                f"When `{COPY_DISABLE}` is set to true, the `local.{name}` and `{name}` must be set to the identical "
                "value because there will be no more logs copied to the remote storage."
            )


def _is_true(text: str | None) -> bool:
    return (text or "").strip().lower() == "true"

"""The topic configs of tiered storage. Pure. `checks` has the rules that depend on the brokers' defaults.

A request is validated against metadata that a concurrent request may change, and broker defaults may change at any
time.
The two rules that protect records are therefore also enforced after validation:

- The cluster state applies `refusal_of_switch` to each change, so tiered data is never deleted without consent.
- `TopicConfig` removes `compact` from a tiered topic's cleanup policy, even if it comes from a broker default.
"""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.config.alter import members_of

REMOTE_STORAGE_ENABLE = "remote.storage.enable"
COPY_DISABLE = "remote.log.copy.disable"
DELETE_ON_DISABLE = "remote.log.delete.on.disable"
SYSTEM_ENABLE = "remote.log.storage.system.enable"  # a broker option, unlike the topic configs above
# The value of `local.retention.*` that means "the same as `retention.*`".
AS_TOTAL = -2
ENCRYPTION_FIX = (
    "turn on server-side encryption for the bucket, such as SSE-KMS or a customer-managed key, and then remove "
    "the option (docs/backup.md#encryption)"
)

_POLICY = "cleanup.policy"
NOT_COMPACTED = "Remote log storage only supports topics with cleanup.policy=delete or cleanup.policy being an empty list."
# `apply --dev` recognizes the error for a missing bucket by this text.
SET_BUCKET = "Set kbroker.bucket.url on every broker"
_DISABLED = "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote log storage."
_KEEPS_ARCHIVE = (
    "It is invalid to disable remote storage without deleting remote data. If you want to keep the remote data and turn "
    "to read only, please set `remote.storage.enable=true,remote.log.copy.disable=true`. If you want to disable remote "
    "storage and delete all remote data, please set `remote.storage.enable=false,remote.log.delete.on.disable=true`."
)


def is_tiered(configs: Mapping[str, str | None]) -> bool:
    """Return whether a topic with these overrides is tiered. No broker option sets a default for this config."""
    return _is_true(configs.get(REMOTE_STORAGE_ENABLE))


def is_left_out(configs: Mapping[str, str | None]) -> bool:
    """Return whether a topic with these overrides has opted out of the backup with COPY_DISABLE.

    On a tiered topic, COPY_DISABLE only stops further tiering. Kafka's two-step procedure for disabling tiering leaves
    it set together with DELETE_ON_DISABLE. Such a topic stays in the backup.
    """
    is_switched_off = _is_true(configs.get(DELETE_ON_DISABLE))
    return _is_true(configs.get(COPY_DISABLE)) and not (is_tiered(configs) or is_switched_off)


def refusal_without_bucket(broker: int) -> str:
    """Return Kafka's error message for enabling tiering, with the fix for `broker`, which has no bucket configured."""
    return f"{_DISABLED} {SET_BUCKET}. It is not set on broker {broker}."


def refusal_by_operator(broker: int) -> str:
    """Return Kafka's error message for enabling tiering, with the fix for `broker`, whose options disable tiering."""
    return (
        f"{_DISABLED} The operator has disabled it: broker {broker} has {SYSTEM_ENABLE}=false. Remove "
        f"{REMOTE_STORAGE_ENABLE} from the topic, or restart every broker without {SYSTEM_ENABLE}=false."
    )


def refusal_of_switch(before: Mapping[str, str], after: Mapping[str, str]) -> str | None:
    """Return why a change of a topic's overrides breaks a tiering rule, or None. Broker defaults are not considered."""
    if is_tiered(after):
        return NOT_COMPACTED if "compact" in members_of(after.get(_POLICY, "")) else None
    return _KEEPS_ARCHIVE if is_tiered(before) and not _is_true(after.get(DELETE_ON_DISABLE)) else None


def defaults_for(own: Mapping[str, str], defaults: Mapping[str, str]) -> dict[str, str]:
    """Return the topic defaults for a topic with the overrides `own`. A tiered topic does not inherit `compact`."""
    if not is_tiered(own) or _POLICY not in defaults:
        return dict(defaults)
    return {
        **defaults,
        _POLICY: ",".join(each for each in members_of(defaults[_POLICY]) if each != "compact"),
    }


def _is_true(text: str | None) -> bool:
    return (text or "").strip().lower() == "true"


def encryption_option(given: Mapping[str, str]) -> str:
    """Return the broker option that enables encryption in Aiven's tiered storage plug-in, or "" if none is set."""
    prefixes = (
        "rsm.config.",
        given.get("remote.log.storage.manager.impl.prefix", "").strip() or "rsm.config.",
    )
    names = (f"{prefix}encryption.enabled" for prefix in prefixes)
    return next((name for name in names if given.get(name, "").strip().lower() not in ("", "false")), "")


def ignored_encryption_text(option: str) -> str:
    """Return the message that `option`, as returned by `encryption_option`, has no effect in kbroker."""
    return f"{option} asks for encrypted objects, but kbroker uploads records to the bucket unencrypted"

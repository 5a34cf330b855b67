"""The topic configs of tiered storage. Pure."""

from __future__ import annotations

from collections.abc import Mapping

REMOTE_STORAGE_ENABLE = "remote.storage.enable"
# As a value of `local.retention.*`: that of `retention.*`.
AS_TOTAL = -2


def is_tiered(configs: Mapping[str, str | None]) -> bool:
    """Tell whether a topic with these overrides is tiered. The option has no default for all topics."""
    return (configs.get(REMOTE_STORAGE_ENABLE) or "").strip().lower() == "true"

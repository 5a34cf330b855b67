"""The work that preflight.py leaves for balance.py, as annotations of the release's ConfigMap.

Helm runs balance.py only after a change that has succeeded, so a note outlasts one that fails.
"""

from typing import Any

import kube

RESIZED = "kbroker/resized"  # the number of brokers before
RECOUNTED = "kbroker/recounted"  # the number of voters is to be set
OBSTACLE = "kbroker/obstacle"  # why balance.py has left one of those two, for `helm test`
RESTORED = "kbroker/restored-"  # with URL or AT: the backup that the cluster has begun with
MAINTENANCE_ENDS = "kbroker/maintenance-ends"  # the word that confirms a further maintenance


def read(wanted: dict[str, Any]) -> dict[str, str]:
    config = kube.find(kube.own(f"configmaps/{wanted['name']}")) or {}
    return dict(config.get("metadata", {}).get("annotations", {}))


def write(wanted: dict[str, Any], note: str, text: str | None) -> None:
    """Set a note, or remove it with None."""
    kube.request(
        kube.own(f"configmaps/{wanted['name']}"), "PATCH", {"metadata": {"annotations": {note: text}}}
    )

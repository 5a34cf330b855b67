"""The state that the chart's jobs leave for each other, as annotations of the release's ConfigMap.

Helm runs the later jobs only after a change that has succeeded, so a note outlasts one that fails.
"""

from typing import Any

import kube

RESIZED = "kbroker/resized"  # the number of brokers before
RECOUNTED = "kbroker/recounted"  # the number of voters is to be set
OBSTACLE = "kbroker/obstacle"  # why balance.py has left one of those two, for `helm test`
RESTORED = "kbroker/restored-"  # with URL or AT: the backup that the cluster has begun with
MAINTENANCE_ENDS = "kbroker/maintenance-ends"  # the word that confirms a further maintenance
CONFIRMED = "kbroker/confirmed"  # the last value of confirmUpgrade that was accepted
REFUSED = "kbroker/refused"  # the revisions that were refused for lack of a confirmation
DELETIONS = "kbroker/deletions"  # the topic configs that client.py may apply although they delete records
GRANTED = "kbroker/granted"  # the ACLs that provisioning has created: see acls.py


def read(wanted: dict[str, Any]) -> dict[str, str]:
    config = kube.find(kube.own(f"configmaps/{wanted['name']}")) or {}
    return dict(config.get("metadata", {}).get("annotations", {}))


def write(wanted: dict[str, Any], note: str, text: str | None) -> None:
    """Set a note, or remove it with None."""
    kube.request(
        kube.own(f"configmaps/{wanted['name']}"), "PATCH", {"metadata": {"annotations": {note: text}}}
    )

"""Predicts whether brokers without an authorizer would refuse to start because the cluster has ACLs.

The brokers' own check needs their data directory, which the preflight job does not have.
"""

import json
import re
from typing import Any

import options
import versions
from kube import Failure

AUTHORIZER = "authorizer.class.name"
WITHOUT_ACLS = "kbroker.adopt.without.acls"
OVERRIDE = f"To keep the ACLs without enforcing them, set {WITHOUT_ACLS}=true in overrideConfiguration"


def obstacle(running: list[Any], ready: list[Any], *, may_be_restored: bool, is_rollback: bool) -> str | None:
    """Return why the new brokers would not start, or None. `running` has the `ready` pods, or else their template."""
    if _accepts_acls(options.of_new_pods()):
        return None
    if any(options.of_pod(pod).value(AUTHORIZER) for pod in ready):
        return _of_listed_acls()
    had_setting = any(_accepts_acls(options.of_pod(pod)) for pod in running)
    # Before 0.26, a restored cluster starts without either setting.
    if not had_setting and versions.is_before(versions.of_image(), "0.26"):
        return None
    # Brokers without an authorizer do not list their ACLs, but count them.
    found = next(
        filter(None, (re.search(rb"(?m)^kbroker_acls (\d+)", versions.metrics(pod)) for pod in ready)), None
    )
    if found and int(found[1]):
        problem = (
            "the cluster has ACLs, for example from a restored backup, so brokers without authorization would"
        )
    elif not found and (had_setting or may_be_restored) and not is_rollback:
        problem = "the cluster's ACLs cannot be counted. If it has any, brokers without authorization would"
    else:
        return None
    return f"{problem} not start. Set auth.authorization=true to enforce the ACLs. {OVERRIDE}"


def _accepts_acls(given: options.Options) -> bool:
    return bool(given.value(AUTHORIZER)) or given.value(WITHOUT_ACLS).lower() == "true"


def _of_listed_acls() -> str | None:
    from commands import kbroker

    try:
        acls = json.loads(kbroker("acl", "list", "--output=json"))
    except Failure as failure:
        print(failure, flush=True)
        return (
            "authorization cannot be turned off, because the cluster's ACLs cannot be listed. Do not change "
            f"listeners.client, tls or sasl in the same upgrade as auth.authorization. {OVERRIDE}"
        )
    if not acls:
        return None
    return (
        "the cluster has ACLs, so brokers without authorization would not start. Keep "
        "auth.authorization=true or authorizer.class.name, or remove the ACLs first with "
        f"`kbroker acl remove`. {OVERRIDE}"
    )

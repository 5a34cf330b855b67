"""Finds ACLs whose host is a network range, on a cluster that stores such ACLs but does not enforce them."""

from __future__ import annotations

from kbroker.cli.diagnosis.findings import Finding, warning
from kbroker.client.admin import acls
from kbroker.client.cluster import Cluster
from kbroker.client.errors import TooOld
from kbroker.errors import KafkaError
from kbroker.security.acls import AclFilter, Permission

_EFFECTS = {
    Permission.DENY: "denies nothing",
    Permission.ALLOW: "has no effect yet, but will grant access after the cluster is upgraded",
}


async def check_acls(cluster: Cluster) -> list[Finding]:
    """Return one warning for unenforced DENY ACLs and one for unenforced ALLOW ACLs, if the ACLs can be listed."""
    try:
        ignored = await acls.ignored(cluster, await acls.describe(cluster, [AclFilter()]))
    except (KafkaError, TooOld):
        return []
    findings = []
    for permission, effect in _EFFECTS.items():
        if found := [acl for acl in ignored if acl.permission == permission]:
            more = f" ({cluster.commands.line('acl list')} shows {len(found) - 1} more)" if found[1:] else ""
            removal = cluster.commands.line(
                "acl remove", found[0].principal, options=["--host", found[0].host]
            )
            cure = (
                acls.UPGRADE
                if permission is Permission.DENY
                else f"if you do not want to grant this access, run `{removal}`"
            )
            findings.append(warning("ACLs", f"{found[0].in_a_line()} {effect}{more}", cure))
    return findings

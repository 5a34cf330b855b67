"""Warns about possible typos in the user and topic names of new ACLs. A misspelled DENY silently denies nothing."""

from __future__ import annotations

from collections.abc import Sequence

from kbroker.client.cluster import Cluster
from kbroker.client.preview.unknown_names import Expected, nearest, unknown_in_acls
from kbroker.provisioning.definitions import Definitions
from kbroker.security.acls import Acl, Permission
from kbroker.text.spelling import did_you_mean

# The maximum number of unknown names reported per plan, because each one costs a search for similar names.
UNKNOWN_NAMES_MAX = 20


async def unknown_names(cluster: Cluster, wanted: Definitions, new: Sequence[Acl]) -> list[str]:
    """Return a warning for each user or topic in the `new` ACLs that is in neither the cluster nor the file.

    Warnings about DENY ACLs come first.
    """
    expected = Expected({user.name for user in wanted.users}, {topic.name for topic in wanted.topics})
    allowed = {acl.principal for acl in wanted.acls if acl.permission == Permission.ALLOW}
    warnings: dict[str, str] = {}  # keyed by the problem, so that each is reported once
    for permission, principals in ((Permission.DENY, allowed), (Permission.ALLOW, set())):
        some = [acl for acl in new if acl.permission == permission]
        for name, finding, known in await unknown_in_acls(
            cluster, some, expected._replace(principals=principals), at_most=UNKNOWN_NAMES_MAX + 1
        ):
            if finding in warnings:
                continue
            if len(warnings) == UNKNOWN_NAMES_MAX:
                return [*warnings.values(), "the new ACLs contain more unknown names than are listed here"]
            hint = did_you_mean(name, nearest(name, known))
            warnings[finding] = f"a new {permission.name} ACL may contain a typo, because {finding}{hint}"
    return list(warnings.values())

"""Read-only pages that list users and ACLs."""

from __future__ import annotations

from operator import itemgetter

from starlette.responses import Response

from kbroker.client.admin.acls import UPGRADE, applying_to, ignored, of_principal, principal_of
from kbroker.client.admin.topic_access import policies_of, readers_of, topics_among
from kbroker.client.admin.users import describe_users
from kbroker.console.page import Page
from kbroker.console.tables import Keys, Order
from kbroker.errors import ErrorCode, KafkaError
from kbroker.security.acls import Acl, Pattern, Resource

_RESOURCES = {"topic": Resource.TOPIC, "group": Resource.GROUP}
ACL_KEYS: Keys = {
    name: itemgetter(name)
    for name in ("principal", "permission", "operation", "resource_type", "resource", "host")
}


async def users(page: Page) -> Response:
    """List the SCRAM users."""
    wanted = page.text("q").lower()
    found = await describe_users(page.cluster)
    return page.render(
        "users.html", rows=page.rows([each for each in found.items() if wanted in each[0].lower()])
    )


async def acls(page: Page) -> Response:
    """List all ACLs, or those that apply to a user, a topic or a group, and who may read that topic."""
    user, names = page.text("user"), {field: name for field in _RESOURCES if (name := page.text(field))}
    resources = [(_RESOURCES[field], name, Pattern.LITERAL) for field, name in names.items()]
    try:
        of_all_users = await applying_to(page.cluster, None, resources)
    except KafkaError as error:
        if error.code != ErrorCode.SECURITY_DISABLED:
            raise
        return page.render("acls.html", rows=page.rows([]), has_authorizer=False)
    principal = principal_of(user) if user else None
    found = of_principal(of_all_users, principal)
    wanted, order = _plain(page.text("q")), Order.of(page, ACL_KEYS)
    chosen = [acl for acl in map(Acl.in_words, found) if any(wanted in _plain(each) for each in acl.values())]
    options = [word for field, name in names.items() for word in (f"--{field}", name)]
    return page.render(
        "acls.html",
        rows=page.rows(order.sorted(chosen)),
        order=order,
        has_authorizer=True,
        command=page.commands.of("acl list", user or None, *options) if user or names else None,
        readers=await readers_of(page.cluster, topics_among(resources), of_all_users, principal),
        is_super_user=await _is_super_user(page, principal) if principal and not found else False,
        hidden_count=len(found) - len(chosen),
        upgrade=UPGRADE if await ignored(page.cluster, found) else None,
    )


async def _is_super_user(page: Page, principal: str) -> bool | None:
    """Return whether a principal is a super user of every broker, or None if the brokers do not say."""
    users = [each.super_users for each in (await policies_of(page.cluster))[0].values()]
    return None if not users or None in users else all(principal in (each or ()) for each in users)


def _plain(text: str) -> str:
    """Normalize text for a search, because the page shows DESCRIBE_CONFIGS as describe-configs."""
    return text.lower().replace("_", "-").replace(" ", "-")

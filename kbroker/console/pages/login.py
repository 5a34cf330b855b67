"""Authentication for the console, either with the console token or with the user's own SASL credentials."""

from __future__ import annotations

from starlette.responses import Response

from kbroker.client.errors import LoginRefused
from kbroker.client.sasl import Credentials
from kbroker.console.display import address
from kbroker.console.page import Page
from kbroker.console.visitors import Visitor
from kbroker.web.attempts import ATTEMPT_SECONDS

# The mechanisms that take a password, the preferred one first.
WITH_PASSWORD = ("SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN")


def take_token(page: Page) -> Response:
    """Exchange the `token` query parameter for a cookie, and redirect to the same URL without the token."""
    visitors, token = page.console.visitors, page.request.query_params["token"]
    # A base64 token may contain "+", which URL decoding turns into a space.
    holder = visitors.by_token(token) or visitors.by_token(token.replace(" ", "+"))
    if holder is None:
        return page.render("token.html", status=401, wrong=True, target=page.here())
    return _admit_holder(page, page.here(), holder)


def _admit_holder(page: Page, target: str, holder: Visitor) -> Response:
    """Give the browser the token's cookie. Presenting the token is an explicit step, so an ended login is forgotten."""
    return page.redirect(target, token=holder.cookie, **({"login": ""} if page.has_ended_login else {}))


async def turn_away(page: Page) -> Response:
    """Respond to an unauthenticated request with the login form if logins are available, otherwise with the token form."""
    if page.holder is not None or (page.console.site.is_shared and await page.console.clusters.mechanisms()):
        return lead_to_login(page)
    return page.render("token.html", status=401, wrong=False, target=page.here())


def lead_to_login(page: Page) -> Response:
    """Redirect to the login form, which returns to the current page afterwards."""
    return page.redirect(address("login", next=page.here()))


async def log_in(page: Page) -> Response:
    """Show the login form, or check a submitted console token or user name and password."""
    visitors, target = page.console.visitors, _local(page.text("next"))
    if page.is_post and "console_token" in page.fields:
        holder = visitors.by_token(page.text("console_token").rpartition("token=")[2])
        if holder is None:
            return page.render("token.html", status=401, wrong=True, target=target)
        return _admit_holder(page, target, holder)
    if page.is_post and "as_console" in page.fields:
        if page.person is not None:
            visitors.log_out(page.person)
        return page.redirect(target, login="")
    may_log_in = page.console.site.is_shared or page.holder is not None
    offered = await page.console.clusters.mechanisms() if may_log_in else []
    if not offered and not (page.has_ended_login and page.holder):
        return page.redirect(target)
    mechanisms = [each for each in WITH_PASSWORD if each in offered]

    def form(status: int, refusal: str = "") -> Response:
        has_own_access = page.console.clusters.settings.sasl is not None or not offered
        return page.render(
            "login.html",
            status=status,
            mechanisms=mechanisms,
            target=target,
            refusal=refusal,
            may_continue=page.has_ended_login and page.holder is not None and has_own_access,
        )

    if not page.is_post or not mechanisms:
        return form(200)
    mechanism = page.text("mechanism") if page.text("mechanism") in mechanisms else mechanisms[0]
    login = Credentials(mechanism, page.text("user"), page.fields.get("password", ""))
    if not (login.user and login.password):
        return form(400, "Enter a user name and a password.")
    if not visitors.may_attempt(login.user):
        return form(429, f"Too many logins have failed. Try again in {ATTEMPT_SECONDS} seconds.")
    try:
        await page.console.clusters.check(login)
    except LoginRefused:
        return form(401, f"The broker rejected this user name and password (SASL mechanism {mechanism}).")
    if page.person is not None:
        visitors.log_out(page.person)
    return page.redirect(target, login=visitors.log_in(login).cookie)


async def log_out(page: Page) -> Response:
    """End the user's session, and discard the stored password."""
    if page.is_post and page.person is not None:
        page.console.visitors.log_out(page.person)
    return page.redirect("/")


def _local(target: str) -> str:
    """Return `target` if it is a path on this console, otherwise "/". This prevents an open redirect after login."""
    is_local = target.startswith("/") and target[1:2] not in ("/", "\\") and target.isprintable()
    return target if is_local else "/"

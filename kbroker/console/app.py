"""The console's routes, and the handling common to all requests: access checks, a timeout and error pages."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from enum import Enum, auto
from functools import partial
from pathlib import Path
from typing import NamedTuple, TypeVar

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp

from kbroker import __version__
from kbroker.client.errors import SENTENCES, Cause, ClientError, LoginRefused, RegistryDown
from kbroker.client.progress.dead_letters import is_letter_without_copy
from kbroker.config.units import amount_text, unit_of
from kbroker.console import display, record_display
from kbroker.console.failures import Leaderless, Missing, status_of
from kbroker.console.once import run_once
from kbroker.console.page import Console, Page, Purpose
from kbroker.console.pages import (
    brokers,
    changes,
    clients,
    failed_jobs,
    forwarding,
    group_changes,
    groups,
    login,
    overview,
    producing,
    records,
    running_resets,
    schemas,
    security,
    topics,
    transaction_outcomes,
    trash,
)
from kbroker.console.static_files import static_routes
from kbroker.console.submissions import Check
from kbroker.console.tables import breakable
from kbroker.console.visitors import same
from kbroker.errors import ErrorCode, KafkaError
from kbroker.text.sizes import counted
from kbroker.web.guard import Guard, Offence

HERE = Path(__file__).parent
# A request that takes longer than this gets a timeout page with status 503.
PAGE_SECONDS_MAX = 10.0

T = TypeVar("T")
Handler = Callable[[Page], Awaitable[Response]]


class Use(Enum):
    """The access that a page needs."""

    ENTER = auto()  # open to anyone, for logging in and out
    READ = auto()  # requires the console token or a login
    # Like READ, but also requires a writable console and the CSRF token. A POST takes effect once.
    CHANGE = auto()


class Row(NamedTuple):
    """One page of the console."""

    path: str
    handler: Handler
    use: Use
    purpose: Purpose


_COPY = Purpose("consume", on_submit="produce")
PAGES = [
    Row("/", overview.show, Use.READ, Purpose("cluster status")),
    Row("/login", login.log_in, Use.ENTER, Purpose()),
    Row("/logout", login.log_out, Use.ENTER, Purpose()),
    Row("/brokers/{name}", brokers.show, Use.READ, Purpose("cluster status")),
    Row("/brokers/{name}/configs", brokers.configs, Use.READ, Purpose("config get")),
    Row("/topics", topics.list_all, Use.READ, Purpose("topic list")),
    Row("/new-topic", topics.create, Use.CHANGE, Purpose("topic create")),
    Row("/topics/{name}", records.browse, Use.READ, Purpose("consume")),
    Row("/topics/{name}/outcomes", transaction_outcomes.show, Use.READ, Purpose("consume")),
    Row("/topics/{name}/download", records.download, Use.READ, Purpose("consume")),
    Row("/topics/{name}/records/{partition}/{offset}", records.show_one, Use.READ, Purpose("consume")),
    Row(
        "/topics/{name}/records/{partition}/{offset}/value",
        records.download_value,
        Use.READ,
        Purpose("consume"),
    ),
    Row("/topics/{name}/records/{partition}/{offset}/resend", producing.resend, Use.CHANGE, _COPY),
    Row("/topics/{name}/records/{partition}/{offset}/edit", producing.edit, Use.CHANGE, _COPY),
    Row(
        "/topics/{name}/send",
        forwarding.send,
        Use.CHANGE,
        replace(
            _COPY,
            derived=forwarding.DERIVED,
            done_so_far=forwarding.done_so_far,
            preview_after=forwarding.preview_after,
        ),
    ),
    Row("/topics/{name}/produce", producing.produce, Use.CHANGE, Purpose("produce")),
    Row("/topics/{name}/partitions", topics.partitions, Use.READ, Purpose("topic describe")),
    Row("/topics/{name}/groups", groups.of_topic, Use.READ, Purpose("group list")),
    Row("/topics/{name}/schemas", schemas.of_topic, Use.READ, Purpose("topic describe")),
    Row("/topics/{name}/add-partitions", topics.add_partitions, Use.CHANGE, Purpose("topic alter")),
    Row("/topics/{name}/configs", topics.configs, Use.READ, Purpose("config get")),
    Row("/topics/{name}/configure", topics.configure, Use.CHANGE, Purpose("config set")),
    Row(
        "/topics/{name}/empty",
        topics.empty,
        Use.CHANGE,
        Purpose("topic delete-records", derived=(topics.COUNTED_ENDS,)),
    ),
    Row("/topics/{name}/delete", topics.delete, Use.CHANGE, Purpose("topic delete")),
    Row("/groups", groups.list_all, Use.READ, Purpose("group list")),
    Row("/groups/{name}", groups.show, Use.READ, Purpose("group describe")),
    Row(
        "/groups/{name}/reset",
        group_changes.reset,
        Use.CHANGE,
        Purpose("group reset-offsets", derived=("previewed", "previewed_from")),
    ),
    Row("/groups/{name}/resets/{reset}", running_resets.show, Use.READ, Purpose("group describe")),
    Row("/groups/{name}/resend", failed_jobs.resend, Use.CHANGE, Purpose("group resend")),
    Row("/groups/{name}/delete", group_changes.delete, Use.CHANGE, Purpose("group delete")),
    Row("/schemas", schemas.list_all, Use.READ, Purpose("schema list")),
    Row("/schemas/{name}", schemas.show, Use.READ, Purpose("schema get")),
    Row("/schemas/{name}/difference", schemas.compare, Use.READ, Purpose("schema get")),
    Row("/schema-ids/{name}", schemas.show_id, Use.READ, Purpose("schema get")),
    Row("/trash", trash.list_all, Use.READ, Purpose("trash list")),
    Row("/changes", changes.list_all, Use.READ, Purpose("changes")),
    Row("/clients", clients.list_all, Use.READ, Purpose("client list")),
    Row("/users", security.users, Use.READ, Purpose("user list")),
    Row("/acls", security.acls, Use.READ, Purpose("acl list")),
]

_TITLES = {
    400: "That did not work",
    403: "Not allowed",
    404: "Not found",
    503: "The cluster is not responding",
}


def build_app(console: Console) -> ASGIApp:
    """Return the console's ASGI application, wrapped in the Host and Origin header checks."""

    def route(row: Row) -> Route:
        async def endpoint(request: Request) -> Response:
            return await _respond(Page(console, request, row.purpose), row)

        return Route(row.path, endpoint, methods=["GET"] if row.use is Use.READ else ["GET", "POST"])

    async def health(request: Request) -> Response:
        if await console.clusters.is_own_login_refused():
            return JSONResponse({"status": "failing", "brokers": "login refused"}, 503)
        # Checking the brokers is optional, because it can take longer than a health probe's timeout.
        if "brokers" in request.query_params:
            brokers = "ok" if await console.clusters.is_reached() else "failing"
            return JSONResponse({"status": "ok", "brokers": brokers})
        return JSONResponse({"status": "ok"})

    static = static_routes(HERE / "static")
    routes = [
        *static,
        Route("/health", health),
        *(route(row) for row in PAGES),
        route(Row("/{rest:path}", _unknown, Use.READ, Purpose())),
    ]
    site = console.site
    return Guard(
        Starlette(routes=routes), accepts_host=site.accepts_host, refusal=_refusal, origin=site.origin
    )


def _refusal(offence: Offence) -> Response:
    if offence is Offence.HOST:
        words = (
            "This console does not accept requests for this host name. Set its public address with --url, "
            "and make sure that any proxy forwards the Host header.\n"
        )
    else:
        words = "This console refuses requests from other sites. Open the console directly.\n"
    return Response(words, 403, media_type="text/plain")


def build_templates() -> Environment:
    """Return the Jinja environment, with HTML autoescaping and the console's filters."""
    templates = Environment(
        loader=FileSystemLoader(HERE / "templates"),
        autoescape=True,
        undefined=StrictUndefined,
        auto_reload=False,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    for name in ("duration", "moment", "number", "sentence", "size", "visible"):
        templates.filters[name] = getattr(display, name)
    templates.filters.update(breakable=breakable, counted=counted)
    templates.filters.update(headers=record_display.headers, shown=record_display.shown)
    templates.tests.update(letter_without_copy=is_letter_without_copy)
    templates.globals.update(
        address=display.address, amount_text=amount_text, unit_of=unit_of, version=__version__
    )
    return templates


async def _respond(page: Page, row: Row) -> Response:
    if (refusal := await _guarded(page, partial(_admit, page, row.use))) is not None:
        return refusal
    run = partial(_guarded, page, partial(_handle, page, row))
    if not (page.is_post and row.use is Use.CHANGE):
        return await run()
    return await run_once(page, run, partial(_is_in_effect, page))


async def _is_in_effect(page: Page, check: Check) -> bool:
    """Run a check. If the brokers cannot tell, hold the form back, because its user can still choose "Do it again"."""
    try:
        async with asyncio.timeout(PAGE_SECONDS_MAX), page.console.clusters.of(page.visitor) as cluster:
            return await check(cluster)
    except (KafkaError, ClientError, TimeoutError) as error:
        return status_of(error) != 404


async def _guarded(page: Page, step: Callable[[], Awaitable[T]]) -> T | Response:
    """Return the result of a step, or an error page if it fails or takes too long."""
    try:
        async with asyncio.timeout(PAGE_SECONDS_MAX):
            return await step()
    except TimeoutError as error:
        who = "The brokers or the schema registry" if page.has_registry else "The brokers"
        words = f"{who} did not respond within {PAGE_SECONDS_MAX:g} s."
        return _error(
            page,
            503,
            page.outcome.with_doubt(words, error) if page.outcome.may_have_changed else f"{words} Try again.",
        )
    except ClientDisconnect:
        return Response(status_code=400)
    except (KafkaError, ClientError) as error:
        page.outcome.note_failure(error)
        return _failure(page, error)


def _failure(page: Page, error: KafkaError | ClientError) -> Response:
    # The broker no longer accepts this session's password, so the user must log in again.
    if isinstance(error, LoginRefused) and page.person is not None:
        page.console.visitors.log_out(page.person)
        return login.lead_to_login(page)
    if isinstance(error, LoginRefused) and error.cause is Cause.SASL_EXPECTED:
        return login.lead_to_login(page)
    if (
        isinstance(error, KafkaError)
        and hasattr(page, "cluster")
        and (grant := page.console.advisor.grant(error, page.action))
    ):
        message = error.message or SENTENCES[error.code]
        return page.render("error.html", status=403, title=_TITLES[403], message=message, grant=grant)
    return _error(
        page, status_of(error), page.outcome.with_doubt(page.explain(error), error), _title_of(error)
    )


def _title_of(error: KafkaError | ClientError) -> str | None:
    """Return the heading for an error that the heading of its status would misdescribe."""
    if isinstance(error, Leaderless) or (
        isinstance(error, KafkaError) and error.code is ErrorCode.LEADER_NOT_AVAILABLE
    ):
        return "A partition is unavailable"
    return "The schema registry cannot be used" if isinstance(error, RegistryDown) else None


async def _admit(page: Page, use: Use) -> Response | None:
    """Read the form, and return None if the request may go to its handler."""
    if "token" in page.request.query_params:
        return login.take_token(page)
    if use is not Use.ENTER and page.session is None:
        return await login.turn_away(page)
    if use is Use.CHANGE and page.console.site.read_only:
        page.console.clusters.settings.changes.require_writable("this console cannot make changes")
        return _error(page, 403, "This console runs with --read-only. Use the command line for changes.")
    if page.is_post:
        await page.read_form(is_login=use is Use.ENTER)
        if use is not Use.ENTER and not same(page.visitor.form_token, page.fields.get("form_token", "")):
            return _error(page, 403, "This form is from another login session. Reload the page.")
    return None


async def _handle(page: Page, row: Row) -> Response:
    if row.use is Use.ENTER:
        return await row.handler(page)
    clusters, page.done_so_far = page.console.clusters, row.purpose.done_so_far(page)
    lent = (
        clusters.for_change(page.visitor, page.outcome.changes) if page.is_post else clusters.of(page.visitor)
    )
    async with lent as page.cluster:
        return await row.handler(page)


async def _unknown(page: Page) -> Response:
    if page.request.scope["path"].endswith("/"):
        return page.redirect("/" + page.request.scope["path"].strip("/\\"))
    raise Missing("the console has no page at this address")


def _error(page: Page, status: int, message: str, title: str | None = None) -> Response:
    return page.render("error.html", status=status, title=title or _TITLES[status], message=message)

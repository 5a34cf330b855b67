"""`Page` is what a page handler receives: the request's input, the visitor's broker connections and response helpers."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qsl, unquote, urlencode

from jinja2 import Environment
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from kbroker.client.admin.partial_changes import PartlyApplied
from kbroker.client.admin.topic_description import id_of
from kbroker.client.changes import Changes, Effect
from kbroker.client.cluster import Cluster
from kbroker.client.errors import (
    Cause,
    ClientError,
    Disconnected,
    LoginRefused,
    OtherCluster,
    OutcomeUnknown,
    ReadOnly,
    RegistryDown,
    RegistryRefusal,
    Unreachable,
)
from kbroker.client.settings import login_principal
from kbroker.console.advice import Action, Advisor
from kbroker.console.catalogs import Catalogs
from kbroker.console.clusters import Clusters
from kbroker.console.commands import Commands
from kbroker.console.display import sentence
from kbroker.console.memory import Observations
from kbroker.console.site import Site
from kbroker.console.submissions import FOLLOWS, Check, Done, Repeat, Submissions, digest_of, request_in
from kbroker.console.visitors import Notice, Visitor, Visitors
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.metadata import MetadataResponseTopic

if TYPE_CHECKING:
    from kbroker.client.schemas.catalog import Catalog
    from kbroker.client.trash.undo import Forecast, Undo

# The maximum size of a URL-encoded form body. Larger records must be produced with the command line.
FORM_BYTES_MAX = 4 << 20
# A lower limit for login forms, because anyone can send them without authenticating, on many connections at once.
LOGIN_BYTES_MAX = 64 << 10
FORM_FIELDS_MAX = 100
NAME_BYTES_MAX = 32_767  # the maximum length of a string in the Kafka protocol
ROWS = 100  # rows per page in a paginated list
INT32_MAX, INT64_MAX = (1 << 31) - 1, (1 << 63) - 1

_MISSING = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.GROUP_ID_NOT_FOUND)
# After any other retriable error, such as a timeout or a change of leader, the broker may have made the change.
_RETRIABLE_REJECTIONS = (
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.UNKNOWN_TOPIC_ID,
    ErrorCode.NOT_ENOUGH_REPLICAS,
    ErrorCode.THROTTLING_QUOTA_EXCEEDED,
)


class Missing(ClientError):
    """The requested topic, group or other resource does not exist. Results in status 404."""


class Leaderless(Unreachable):
    """A partition that the page needs has no reachable leader, although other brokers respond."""


@dataclass(frozen=True, slots=True)
class Console:
    """The services and settings that all requests share."""

    site: Site
    visitors: Visitors
    clusters: Clusters
    templates: Environment
    advisor: Advisor
    submissions: Submissions = field(default_factory=Submissions)

    @property
    def explain(self) -> Callable[[BaseException], str]:
        """A function that formats an error and its fix, for errors that do not depend on the request."""
        return self.advisor.explain

    @property
    def catalogs(self) -> Catalogs:
        """The schema registry clients, with the cached schemas of the current cluster."""
        return self.clusters.memory.catalogs


@dataclass(frozen=True, slots=True)
class Rows:
    """One page of a long list."""

    items: list[Any]
    number: int
    pages: int
    total: int


@dataclass(frozen=True, slots=True)
class Purpose:
    """The description of a page that its row in the table of pages gives to the shared handling."""

    subcommand: str = ""  # the equivalent subcommand, whose permissions the page needs
    on_submit: str = ""  # the subcommand that is equivalent to submitting the form, if it is a different one
    # The form's hidden fields that a preview computes from the others. They do not tell two submissions apart, because
    # they may differ after Back.
    derived: tuple[str, ...] = ()


class Page:
    """One HTTP request, with helpers to read its input and build a response. `cluster` is set after authentication."""

    cluster: Cluster

    def __init__(self, console: Console, request: Request, purpose: Purpose) -> None:
        self.console, self.request, self._purpose = console, request, purpose
        self.is_post = request.method == "POST"
        self.fields: Mapping[str, str] = (
            request.query_params
        )  # the query parameters, until `read_form` replaces them
        self.holder = console.visitors.by_token_cookie(self._cookie("token"))
        self.person = console.visitors.by_login_cookie(self._cookie("login"))
        self.now_ms = time.time_ns() // 1_000_000
        # The requests that a form has sent.
        self.changes = Changes(console.clusters.settings.changes.read_only_by)
        # What `run_once` remembers about the change that a form makes. See `Change`.
        self.result: Done | None = None
        self.change_id = secrets.token_hex(8) if self.is_post else ""
        self.in_effect: Check | None = None
        self.is_unfinished = False
        self._problem: KafkaError | ClientError | None = None
        self._is_rejected = False
        self._may_be_stored = False
        self._topic_ids: dict[str, str] = {}
        self._facts: list[object] = []

    @property
    def visitor(self) -> Visitor:
        """The logged-in user, or else the console token's session. Use it only on pages that require authentication."""
        found = self.person or self.holder
        assert found is not None
        return found

    @property
    def observed(self) -> Observations:
        """The rates, lags and group statuses that this visitor's pages have sampled in the current cluster."""
        return self.console.clusters.memory.observed_by(self.visitor)

    @property
    def commands(self) -> Commands:
        """A builder for the CLI commands that are shown to this visitor."""
        settings = self.console.clusters.settings
        login = self.visitor.login or settings.sasl
        return Commands(
            settings,
            login.user if login else None,
            login.mechanism if login else None,
            self.console.catalogs.settings,
            is_shared=self.console.site.is_shared,
        )

    @property
    def has_registry(self) -> bool:
        """Whether a schema registry is configured."""
        return self.console.catalogs.settings is not None

    @property
    def catalog(self) -> Catalog | None:
        """The schema registry client for this visitor, or None if no registry is configured."""
        return self.console.catalogs.of(self.visitor.login or self.console.clusters.settings.sasl)

    @property
    def required_catalog(self) -> Catalog:
        """Like `catalog`, but raises Missing if no registry is configured."""
        if (catalog := self.catalog) is None:
            raise Missing("this console has no schema registry", Cause.REGISTRY_MISSING)
        return catalog

    async def topic(self, name: str | None = None) -> MetadataResponseTopic:
        """Return the topic in the URL, or the named one. A confirmation then applies only to this very topic."""
        found = await self.cluster.topic(self.name if name is None else name)
        self.concerns({found.name or "": id_of(found)})
        self.shows(len(found.partitions))
        return found

    async def partitions_of_target(self, topic: str) -> int:
        """Return the partition count of a destination topic. Raises Missing, so that a typo cannot auto-create a topic."""
        try:
            found = await self.topic(topic)
        except KafkaError as error:
            if error.code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                raise
            raise Missing(
                f"there is no topic {topic!r}. Correct its name, or create it first under Topics"
            ) from None
        if found.is_internal:
            raise ClientError(
                f"only the brokers can write to the internal topic {topic}. Choose another topic"
            )
        return len(found.partitions)

    # Reading the request

    async def read_form(self, *, is_login: bool) -> None:
        """Parse the URL-encoded request body into `fields`, enforcing the size limits."""
        body = bytearray()
        async for chunk in self.request.stream():
            body += chunk
            if is_login and len(body) > LOGIN_BYTES_MAX:
                raise ClientError(
                    f"a login request cannot exceed {LOGIN_BYTES_MAX >> 10} KiB. Use the form at /login"
                )
            if len(body) > FORM_BYTES_MAX:
                raise ClientError(
                    f"a form cannot exceed {FORM_BYTES_MAX >> 20} MiB. For larger records, use `kbroker "
                    "produce TOPIC FILE`"
                )
        try:
            pairs = parse_qsl(body.decode(), True, errors="strict", max_num_fields=FORM_FIELDS_MAX)
        except ValueError:
            raise ClientError("the form cannot be read. Send it from the console's own page") from None
        self.fields = {name: value.replace("\r\n", "\n") for name, value in pairs}

    @property
    def name(self) -> str:
        """The topic, group or subject name in the URL."""
        return _fitting(self._name)

    @property
    def _name(self) -> str:
        name = unquote(self.request.path_params["name"])
        return self.request.query_params.get("name", name) if name == "-" else name

    def text(self, field: str) -> str:
        """Return a field with surrounding whitespace removed, or "" if it is missing.

        Raises ClientError if it is too long.
        """
        return _fitting(self.fields.get(field, "").strip())

    def integer(self, field: str, least: int, most: int) -> int | None:
        """Return an integer field, or None if it is empty. Raises ClientError unless it is from `least` to `most`."""
        text = self.text(field)
        if not text:
            return None
        try:
            if least <= int(text) <= most:
                return int(text)
        except ValueError:
            pass
        raise ClientError(f"{field} must be a whole number from {least} to {most:,}, not {text!r}")

    def rows(self, items: list[Any], parameter: str = "page") -> Rows:
        """Return one page of `items`. The query parameter named `parameter` holds the page number."""
        pages = max(1, -(-len(items) // ROWS))
        number = min(self.integer(parameter, 1, INT32_MAX) or 1, pages)
        return Rows(items[(number - 1) * ROWS : number * ROWS], number, pages, len(items))

    def here(self, **changes: object) -> str:
        """Return the current URL with `changes` applied to its query parameters. A value of None removes a parameter."""
        query = {**self.request.query_params, "token": None, **changes}
        kept = {
            key: value for key, value in query.items() if value is not None and (value != "" or key == "name")
        }
        # A URL that starts with two slashes would point to another host.
        path = "/" + self.request.scope["path"].lstrip("/\\")
        return f"{path}?{urlencode(kept)}" if kept else path

    # Building the response

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Catch a Kafka or client error, so that `render` can show it above the form without losing the user's input."""
        try:
            yield
        except LoginRefused:
            raise
        except (KafkaError, ClientError) as error:
            self._problem = error
            self.note_failure(error)

    def render(self, template: str, *, status: int = 200, **values: Any) -> Response:
        """Render a template as the response, including any pending notice and any error that `attempt` caught."""
        visitor, notice_id = self.person or self.holder, self._cookie("notice")
        silent = self.cluster.silent.values() if hasattr(self, "cluster") and status == 200 else ()
        # Pages tolerate brokers that do not respond. A broker that belongs to another cluster is reported as an error,
        # because that problem does not go away by itself.
        problem = self._problem or next((each for each in silent if isinstance(each, OtherCluster)), None)
        # A page that refreshes itself in another tab has the same cookies, and must not use up the notice.
        is_refresh = self.request.headers.get("sec-fetch-dest") == "empty"
        html = self.console.templates.get_template(template).render(
            page=self,
            visitor=visitor,
            notice=visitor.take_notice(notice_id) if visitor and not is_refresh else None,
            problem=problem and self.with_doubt(self.explain(problem), problem),
            **values,
        )
        # An escape sequence in a search expression can produce an unpaired surrogate, which UTF-8 cannot encode.
        body = html.encode(errors="backslashreplace")
        response = HTMLResponse(body, status if self._problem is None else status_of(self._problem))
        if visitor and not self._cookie("browser"):
            self._set_cookie(response, "browser", secrets.token_hex(16))
        return response

    def confirm(
        self,
        *,
        question: str,
        consequence: str,
        button: str,
        command: str,
        back: str,
        warnings: Sequence[str] = (),
        forecast: Forecast | None = None,
    ) -> Response:
        """Render the confirmation page for a destructive change. It posts to the same URL with the field `confirmed`.

        Pass `forecast` for a deletion, so that the page says whether it can be undone.
        """
        if forecast is not None:
            warnings = [*warnings, *forecast.warnings]
            if forecast.keep_time and not forecast.warnings:
                consequence += f" The trash usually keeps what is deleted for {forecast.keep_time}."
        return self.render(
            "confirm.html",
            question=question,
            consequence=consequence,
            warnings=[sentence(each[0].upper() + each[1:]) for each in warnings],
            button=button,
            command=command,
            back=back,
        )

    def done(
        self,
        target: str,
        sentence: str,
        command: str,
        in_effect: Check | None = None,
        *,
        undo: Undo | None = None,
    ) -> Response:
        """Redirect to `target` after a successful change, and show `sentence` and the equivalent CLI command there.

        Pass `in_effect` if something else can undo the change, so that the user can then make it again. Pass `undo` after
        a deletion.
        """
        self.console.clusters.memory.note_change()
        self.in_effect = in_effect
        restore = "\n".join(undo.commands) if undo else ""
        if undo and undo.warning:
            sentence += (
                " The brokers have not confirmed that the trash has a complete copy. Check the Trash page."
            )
        self.result = Done(target, sentence, command, restore)
        return self.redirect(target, notice=self.visitor.keep_notice(Notice(sentence, command, undo=restore)))

    def redirect(self, target: str, **cookies: str) -> Response:
        """Redirect to `target` and set the given cookies. An empty value deletes a cookie."""
        response = RedirectResponse(target, 303)
        for kind, value in cookies.items():
            self._set_cookie(response, kind, value)
        return response

    # Confirmations. A handler declares what its question is about before it reads `is_confirmed`, on GET and on POST.

    def concerns(self, topic_ids: Mapping[str, str]) -> None:
        """Declare the topics that a change is meant for, with their ids by name."""
        self._topic_ids.update(topic_ids)

    def shows(self, *facts: object) -> None:
        """Declare state on which the user's decision depends. Omit what changes by itself, such as a record count."""
        self._facts += facts

    def forget_shown(self) -> None:
        """Withdraw the topics and facts that were declared so far, before a new preview declares its own."""
        self._topic_ids, self._facts = {}, []

    @property
    def shown(self) -> dict[str, str]:
        """The hidden fields that tie a confirmation to its cluster, its topics and its facts."""
        subject = digest_of(self.cluster.cluster_id, sorted(self._topic_ids.items()))
        return {"subject": subject, "facts": digest_of(self._facts)}

    @property
    def outdated(self) -> str | None:
        """The reason why the submitted confirmation no longer applies, or None."""
        if not (self.is_post and "confirmed" in self.fields):
            return None
        changed = [name for name, value in self.shown.items() if self.fields.get(name, value) != value]
        if "subject" in changed:
            return "The topic or its cluster has been replaced since you were asked."
        return "The details have changed since you were asked." if changed else None

    @property
    def is_confirmed(self) -> bool:
        """Whether the user has submitted the confirmation form, and everything that it showed is still true."""
        return self.is_post and "confirmed" in self.fields and not self.outdated

    # Repeated forms

    @property
    def browser(self) -> str:
        """An id of the visitor's browser, which tells apart the people who share the console token."""
        return digest_of(self.visitor.cookie, self._cookie("browser"))

    @property
    def digest(self) -> str:
        """The digest of what the submitted form asks for."""
        place = self.request.scope["path"], self.request.query_params.get("name")
        return digest_of(
            self.console.clusters.named.id, place, request_in(self.fields, self._purpose.derived)
        )

    @property
    def follows(self) -> str:
        """The id of the change that this request continues or deliberately repeats, or ""."""
        return self.fields.get(FOLLOWS, "")

    def repeat_of(self, change_id: str) -> Repeat | None:
        """Return the form that makes one of the browser's changes again, if a repeat of that change was held back."""
        changes = self.console.submissions.changes_of(self.browser)
        return next((each.repeat for each in changes if each.id == change_id), None)

    @property
    def may_have_changed(self) -> bool:
        """Whether the brokers were sent a change, and are not known to have rejected all of it."""
        return self.changes.strongest is not Effect.READ and (self._may_be_stored or not self._is_rejected)

    def note_failure(self, error: BaseException) -> None:
        """Record the error that ends the request. After a clear rejection, the same form can be submitted again."""
        self._is_rejected = _is_rejection(error)

    def note_possible_write(self) -> None:
        """Record that an attempt may have stored a record, even if the error that ends the request is a rejection."""
        self._may_be_stored = True

    def note_no_change(self) -> None:
        """Record that the brokers rejected everything, for a handler that renders its own page about the failure."""
        self._is_rejected = True

    # Explaining errors

    @property
    def action(self) -> Action:
        """The request as the equivalent subcommand. Use it only on pages that require authentication."""
        settings, section = self.console.clusters.settings, self.request.scope["path"].split("/")[1]
        name = self._name if "name" in self.request.path_params else ""
        on_submit = self._purpose.on_submit if self.is_post else ""
        typed = self.fields.get("topic", "").strip()
        arguments = {
            "topic": name if section == "topics" and not (on_submit and typed) else typed,
            "group": name if section == "groups" else "",
            "partitions": "more" * (self._purpose.subcommand == "topic alter"),
        }
        principal = login_principal(self.visitor.login or settings.sasl, has_tls=settings.tls)
        return Action(on_submit or self._purpose.subcommand, arguments, self.commands.for_messages, principal)

    def explain(self, error: BaseException) -> str:
        """Format an error and its fix, as the equivalent subcommand does."""
        return self.console.advisor.explain(error, self.action if hasattr(self, "cluster") else None)

    def with_doubt(self, message: str, error: BaseException) -> str:
        """Return an error's message, and add a warning if the outcome of the change is unknown."""
        if not self.may_have_changed or isinstance(error, PartlyApplied):
            return message
        return f"{message.rstrip('.')}. The change may have been made. Check before you try again."

    def _set_cookie(self, response: Response, kind: str, value: str) -> None:
        response.set_cookie(
            self._cookie_name(kind),
            value,
            max_age=None if value else 0,
            httponly=True,
            # With "strict", following a link from another site would always show the login page.
            samesite="lax",
            secure=self.console.site.is_https,
        )

    def _cookie(self, kind: str) -> str:
        return self.request.cookies.get(self._cookie_name(kind), "")

    def _cookie_name(self, kind: str) -> str:
        """Return a cookie name that includes the port, because browsers share cookies between all ports of a host."""
        port = self.request.headers.get("host", "").rpartition(":")[2]
        return f"kbroker-{kind}-{port}" if port.isascii() and port.isdigit() else f"kbroker-{kind}"


def is_denial(error: BaseException) -> bool:
    """Return whether an error is a Kafka authorization failure."""
    return isinstance(error, KafkaError) and error.code.name.endswith("AUTHORIZATION_FAILED")


def status_of(error: BaseException) -> int:
    """Return the HTTP status for an error."""
    if isinstance(error, RegistryRefusal) and error.status in (403, 404):
        return error.status
    if is_denial(error) or isinstance(error, LoginRefused | ReadOnly):
        return 403
    if isinstance(error, Missing) or (isinstance(error, KafkaError) and error.code in _MISSING):
        return 404
    if isinstance(error, Unreachable | Disconnected | RegistryDown) or (
        isinstance(error, KafkaError) and error.code.retriable
    ):
        return 503
    return 400


def _is_rejection(error: BaseException) -> bool:
    """Return whether an error shows that a change was not made, not even in part."""
    if isinstance(error, PartlyApplied | OutcomeUnknown | Unreachable | Disconnected | TimeoutError):
        return False
    if not isinstance(error, KafkaError) or error.code in _RETRIABLE_REJECTIONS:
        return True
    return not error.code.retriable and error.code is not ErrorCode.UNKNOWN_SERVER_ERROR


def _fitting(text: str) -> str:
    if len(text.encode()) > NAME_BYTES_MAX:
        raise ClientError(f"'{text[:20]}...' is longer than {NAME_BYTES_MAX:,} bytes, Kafka's limit")
    return text

"""`Page` is what a page handler receives: the request's input, the visitor's broker connections and response helpers."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from jinja2 import Environment
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from kbroker.client.admin.topic_description import id_of
from kbroker.client.changes import Changes
from kbroker.client.cluster import Cluster
from kbroker.client.errors import (
    Cause,
    ClientError,
    LoginRefused,
    OtherCluster,
)
from kbroker.client.settings import login_principal
from kbroker.console.advice import Action, Advisor
from kbroker.console.catalogs import Catalogs
from kbroker.console.clusters import Clusters
from kbroker.console.commands import Commands
from kbroker.console.confirmations import Question
from kbroker.console.display import sentence
from kbroker.console.failures import Missing, status_of
from kbroker.console.memory import Observations
from kbroker.console.outcome import Outcome
from kbroker.console.page_request import PageRequest
from kbroker.console.site import Site
from kbroker.console.submissions import FOLLOWS, Check, Done, Repeat, Submissions, digest_of, request_in
from kbroker.console.visitors import Notice, Visitor, Visitors
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.metadata import MetadataResponseTopic

if TYPE_CHECKING:
    from kbroker.client.schemas.catalog import Catalog
    from kbroker.client.trash.undo import Forecast, Undo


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
class Purpose:
    """The description of a page that its row in the table of pages gives to the shared handling."""

    subcommand: str = ""  # the equivalent subcommand, whose permissions the page needs
    on_submit: str = ""  # the subcommand that is equivalent to submitting the form, if it is a different one
    # The form's hidden fields that a preview computes from the others. They do not tell two submissions apart, because
    # they may differ after Back.
    derived: tuple[str, ...] = ()
    # For a change that takes several requests, describes the earlier ones from the request's fields.
    done_so_far: Callable[[Page], str] = lambda page: ""
    # For a send, returns the URL of a preview of the form's records from the given offsets onwards, or "".
    preview_after: Callable[[Page, Mapping[int, int]], str] = lambda page, offsets: ""


class Page(PageRequest):
    """One HTTP request, with helpers to read its input and build a response. `cluster` is set after authentication."""

    cluster: Cluster

    def __init__(self, console: Console, request: Request, purpose: Purpose) -> None:
        super().__init__(request, is_https=console.site.is_https)
        self.console, self._purpose = console, purpose
        self.holder = console.visitors.by_token_cookie(self.cookie("token"))
        self.person = console.visitors.by_login_cookie(self.cookie("login"))
        # The cookie of an ended login stays, so that the browser does not continue as the console's own user unasked.
        self.has_ended_login = self.person is None and bool(self.cookie("login"))
        self.session = None if self.has_ended_login else self.person or self.holder
        self.now_ms = time.time_ns() // 1_000_000
        self.question = Question()
        self.done_so_far = ""  # shown on an error page. See `Purpose`
        self.outcome = Outcome(Changes(console.clusters.settings.changes.read_only_by))
        self._problem: KafkaError | ClientError | None = None

    @property
    def visitor(self) -> Visitor:
        """The logged-in user, or else the console token's session. Use it only on pages that require authentication."""
        assert self.session is not None
        return self.session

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
        self.question.concerns({found.name or "": id_of(found)})
        self.question.shows(len(found.partitions))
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
            self.outcome.note_failure(error)

    def render(self, template: str, *, status: int = 200, **values: Any) -> Response:
        """Render a template as the response, including any pending notice and any error that `attempt` caught."""
        visitor, notice_id = self.session, self.cookie("notice")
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
            problem=problem and self.outcome.with_doubt(self.explain(problem), problem),
            **values,
        )
        # An escape sequence in a search expression can produce an unpaired surrogate, which UTF-8 cannot encode.
        body = html.encode(errors="backslashreplace")
        response = HTMLResponse(body, status if self._problem is None else status_of(self._problem))
        if visitor and not self.cookie("browser"):
            self.set_cookie(response, "browser", secrets.token_hex(16))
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
        self.outcome.in_effect = in_effect
        restore = "\n".join(undo.commands) if undo else ""
        if undo and undo.warning:
            sentence += (
                " The brokers have not confirmed that the trash has a complete copy. Check the Trash page."
            )
        self.outcome.result = Done(target, sentence, command, restore)
        return self.redirect(target, notice=self.visitor.keep_notice(Notice(sentence, command, undo=restore)))

    def redirect(self, target: str, **cookies: str) -> Response:
        """Redirect to `target` and set the given cookies. An empty value deletes a cookie."""
        response = RedirectResponse(target, 303)
        for kind, value in cookies.items():
            self.set_cookie(response, kind, value)
        return response

    # Confirmations

    @property
    def shown(self) -> dict[str, str]:
        """The hidden fields of a form that answers `question`."""
        return self.question.fields(self.cluster.cluster_id)

    @property
    def outdated(self) -> str | None:
        """The reason why the submitted confirmation no longer applies, or None."""
        if not (self.is_post and "confirmed" in self.fields):
            return None
        return self.question.change_since(self.fields, self.cluster.cluster_id)

    @property
    def is_confirmed(self) -> bool:
        """Whether the user has submitted the confirmation form, and everything that it showed is still true."""
        return self.is_post and "confirmed" in self.fields and not self.outdated

    # Repeated forms

    @property
    def browser(self) -> str:
        """An id of the visitor's browser, which tells apart the people who share the console token."""
        return digest_of(self.visitor.cookie, self.cookie("browser"))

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

    def preview_after(self, offsets: Mapping[int, int]) -> str:
        """Return the URL of a preview of the submitted form's records from `offsets` onwards, or "" if it has none."""
        return self._purpose.preview_after(self, offsets)

    def repeat_of(self, change_id: str) -> Repeat | None:
        """Return the form that makes one of the browser's changes again, if a repeat of that change was held back."""
        changes = self.console.submissions.changes_of(self.browser).values()
        return next((each.repeat for each in changes if each.id == change_id), None)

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
            "schema_registry": str(self.console.catalogs.settings or ""),
        }
        principal = login_principal(self.visitor.login or settings.sasl, has_tls=settings.tls)
        return Action(on_submit or self._purpose.subcommand, arguments, self.commands.for_messages, principal)

    def explain(self, error: BaseException) -> str:
        """Format an error and its fix, as the equivalent subcommand does."""
        return self.console.advisor.explain(error, self.action if hasattr(self, "cluster") else None)

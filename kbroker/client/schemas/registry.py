"""`Registry` calls the routes of Confluent's REST API that kbroker's tools use.

It reuses connections and caches no responses.
"""

from __future__ import annotations

import asyncio
import json
import os
import ssl
from base64 import b64encode
from collections.abc import Sequence
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote
from uuid import UUID

import msgspec

from kbroker import __version__
from kbroker.client.changes import Effect
from kbroker.client.errors import Cause, RegistryDown, RegistryRefusal
from kbroker.client.sasl import Credentials
from kbroker.client.schemas.http import BadResponse, Http, Response
from kbroker.client.schemas.names import SchemaName
from kbroker.client.schemas.settings import DEFAULT_PORT, Endpoint, RegistrySettings
from kbroker.client.tasks import all_of
from kbroker.client.tls_trust import why_not_accepted
from kbroker.schemas.model import AVRO, Reference

T = TypeVar("T")

# The request timeouts per address. Writes get longer, because they may wait for a compatibility check and for a leader.
READ_SECONDS, WRITE_SECONDS = 5.0, 30.0
# The waits before each retry of a request that got one of the `BUSY` statuses. A Retry-After header can lengthen a wait
# up to `RETRY_AFTER_SECONDS_MAX`. After the last retry, the registry counts as down.
RETRY_SECONDS, RETRY_AFTER_SECONDS_MAX = (0.25, 0.5, 1.0, 2.0, 4.0), 10.0
BUSY = (408, 429)  # Request Timeout and Too Many Requests
REQUESTS_MAX = 8  # concurrent requests when fetching a list of versions
MESSAGE_CHARACTERS_MAX = 2000
NO_ROUTE, NO_SUBJECT, NO_VERSION, NO_SCHEMA, NO_CONFIG = 404, 40401, 40402, 40403, 40408
INVALID_SCHEMA = 42201
SOFT_DELETED = (40404, 40406)  # the error codes for a soft-deleted subject and version

_MEDIA_TYPE = "application/vnd.schemaregistry.v1+json"


class Stored(msgspec.Struct, frozen=True, rename={"schema_type": "schemaType", "rules": "ruleSet"}):
    """A schema in a registry. A lookup by id may return no subject or version."""

    schema: str
    schema_type: str | None = None
    references: tuple[Reference, ...] | None = None
    subject: str | None = None
    version: int | None = None
    id: int | None = None
    guid: str | None = None
    rules: dict[str, Any] | None = None

    @property
    def type(self) -> str:
        """AVRO, PROTOBUF or JSON."""
        return self.schema_type or AVRO


class Use(msgspec.Struct, frozen=True):
    """A version of a subject that has a certain schema."""

    subject: str
    version: int


class Verdict(msgspec.Struct, frozen=True):
    """The result of a check of compatibility."""

    is_compatible: bool
    messages: list[str] | None = None


class NewSchema(NamedTuple):
    """A schema that is registered or checked."""

    text: str
    schema_type: str
    references: Sequence[Reference] = ()


class IdFloor(msgspec.Struct, frozen=True):
    """The highest id that kbroker's registry treats as used.

    `needed` means that the operator must still confirm this id.
    """

    floor: int
    needed: bool


class _Id(msgspec.Struct):
    id: int


class Compatibility(
    msgspec.Struct, frozen=True, rename={"level": "compatibilityLevel", "policy": "compatibilityPolicy"}
):
    """The rules by which a registry compares a new version."""

    level: str | None = None
    policy: str | None = None


class _Error(msgspec.Struct):
    error_code: int
    message: str = ""


class _Busy(RegistryDown):
    """The registry asked the client to try again later. `seconds` is its Retry-After header, or 0."""

    def __init__(self, message: str, seconds: float) -> None:
        super().__init__(message)
        self.seconds = seconds


class Registry:
    """A schema registry client.

    The Kafka credentials in `sasl` are sent to the registry only if `settings.inherits_login`.
    """

    def __init__(self, settings: RegistrySettings, sasl: Credentials | None = None) -> None:
        self.settings = settings
        self._addresses = [Http(endpoint, settings.tls) for endpoint in settings.endpoints]
        self._sasl = sasl if settings.inherits_login else None

    def close(self) -> None:
        """Close the idle connections. A later request opens new ones."""
        for address in self._addresses:
            address.close()

    async def subjects(self) -> list[str]:
        """Return the subjects that the caller may see, sorted."""
        return sorted(await self._call("GET", "/subjects", list[str]))

    async def versions(self, subject: str) -> list[int]:
        """Return the numbers of a subject's versions, in their order."""
        return sorted(
            await self._call("GET", f"/subjects/{_segment(subject)}/versions", list[int], subject=subject)
        )

    async def version(self, subject: str, version: int | None = None, *, deleted: bool = False) -> Stored:
        """Return a version of a subject, or its latest."""
        path = f"/subjects/{_segment(subject)}/versions/{version or 'latest'}{'?deleted=true' * deleted}"
        return await self._call("GET", path, Stored, subject=subject)

    async def several(self, wanted: Sequence[tuple[str, int | None]]) -> list[Stored | None]:
        """Fetch several subject versions without their schema texts. A missing or unauthorized version is None."""
        found: list[Stored | None] = [None] * len(wanted)
        waiting = enumerate(wanted)

        async def work() -> None:
            for index, (subject, version) in waiting:
                try:
                    # Drop the schema text, because a listing does not need it and thousands of texts would use too much
                    # memory.
                    found[index] = msgspec.structs.replace(await self.version(subject, version), schema="")
                except RegistryRefusal as error:
                    if error.status not in (403, 404):
                        raise

        await all_of(work() for _ in range(REQUESTS_MAX))
        return found

    async def by_id(self, id: int | UUID, subject: str = "") -> Stored:
        """Return the schema of an id or a GUID.

        An id is unique only within a context. A registry with contexts uses the context that contains `subject`.
        """
        query = _query_of(subject) if isinstance(id, int) else ""
        try:
            stored = await self._call(
                "GET", f"/schemas/{'ids' if isinstance(id, int) else 'guids'}/{id}{query}", Stored
            )
        except RegistryRefusal as error:
            if error.status != 404 or (error.code == NO_ROUTE and self.settings.endpoints[0].path):
                raise
            if query:  # the subject is only the default name, and a registry may treat it as a filter
                return await self.by_id(id)
            words = f"the schema registry at {self.settings} has no schema {id}"
            raise RegistryRefusal(words, error.status, NO_SCHEMA) from None
        if query and stored.references and stored.subject is None:
            # References are in the schema's context, which only the full name of its subject shows.
            stored = msgspec.structs.replace(stored, subject=await self._full_name_of(subject, id))
        return msgspec.structs.replace(stored, id=id) if isinstance(id, int) else stored

    async def find(self, name: SchemaName, subject: str = "") -> Stored:
        """Return the schema that `name` identifies. `subject` selects the context of an id, as in `by_id`."""
        if name.id is None:
            return await self.version(name.subject, name.version)
        return await self.by_id(name.id, subject)

    async def uses_of(self, id: int | UUID, subject: str = "") -> list[Use]:
        """Return the versions that have the schema of an id or a GUID. `subject` selects the context, as in `by_id`."""
        if isinstance(id, UUID):
            ids = await self._call("GET", f"/schemas/guids/{id}/ids", list[_Id])
            return await self.uses_of(ids[0].id) if ids else []
        return await self._call("GET", f"/schemas/ids/{id}/versions{_query_of(subject)}", list[Use])

    async def level(self, subject: str) -> str | None:
        """Return a subject's effective compatibility level, or None if the registry does not report it."""
        try:
            return (await self.compatibility(subject)).level
        except RegistryRefusal:
            return None

    async def compatibility(self, subject: str | None) -> Compatibility:
        """Return a subject's effective compatibility config, or the global config if `subject` is None."""
        if subject is not None:
            try:
                return await self._call("GET", f"{_config_path(subject)}?defaultToGlobal=true", Compatibility)
            except RegistryRefusal as error:
                if error.status != 404:
                    raise
        return await self._call("GET", "/config", Compatibility)

    async def set_compatibility(self, subject: str | None, wanted: Compatibility) -> None:
        """Set the level or the policy of a subject, or the global ones."""
        fields = {"compatibility": wanted.level, "compatibilityPolicy": wanted.policy}
        await self._call(
            "PUT", _config_path(subject), object, {name: each for name, each in fields.items() if each}
        )

    async def delete_config(self, subject: str | None) -> None:
        """Remove a subject's config, or the global one, if there is one."""
        try:
            await self._call("DELETE", _config_path(subject), object)
        except RegistryRefusal as error:
            if error.code not in (NO_SUBJECT, NO_CONFIG):
                raise

    async def delete(self, subject: str, version: int | None, *, permanent: bool) -> list[int]:
        """Delete a version or an entire subject, and return the deleted versions.

        `permanent` soft-deletes first if necessary, and then deletes permanently.
        """
        path = f"/subjects/{_segment(subject)}" + ("" if version is None else f"/versions/{version}")

        async def call(query: str) -> list[int]:
            if version is None:
                return await self._call("DELETE", path + query, list[int], subject=subject)
            return [await self._call("DELETE", path + query, int, subject=subject)]

        try:
            deleted = await call("")
        except RegistryRefusal as error:
            if not (permanent and error.code in SOFT_DELETED):
                raise
        return await call("?permanent=true") if permanent else deleted

    async def register(self, subject: str, schema: NewSchema, *, normalize: bool) -> tuple[int, int | None]:
        """Register a schema under a subject, unless the subject already has it.

        Return the schema id and the version. The version is None if it cannot be looked up.
        """
        id = await self.add(subject, schema, normalize=normalize)
        path = f"/subjects/{_segment(subject)}" + "?normalize=true" * normalize
        try:
            return id, (await self._call("POST", path, Stored, schema)).version
        except RegistryRefusal:  # the schema is registered even if its version cannot be looked up
            return id, None

    async def add(self, subject: str, schema: NewSchema, *, normalize: bool) -> int:
        """Register a schema as `register` does, but return only its id, which saves a request."""
        # This POST changes the registry, so check the read-only setting here. `_call` skips that check for POST, because
        # all other POST requests only look up or compare schemas.
        self.settings.changes.admit(Effect.ADMIN)
        path = f"/subjects/{_segment(subject)}/versions" + "?normalize=true" * normalize
        return (await self._call("POST", path, _Id, schema)).id

    async def version_with(self, subject: str, schema: NewSchema) -> int | None:
        """Return the subject's version that has this schema, or None if there is no such version."""
        try:
            return (await self._call("POST", f"/subjects/{_segment(subject)}", Stored, schema)).version
        except RegistryRefusal as error:
            if error.code not in (NO_SUBJECT, NO_SCHEMA):
                raise
            return None

    async def check(self, subject: str, schema: NewSchema, *, normalize: bool) -> Verdict:
        """Tell whether a schema would be accepted as a subject's next version."""
        path = f"/compatibility/subjects/{_segment(subject)}/versions?verbose=true{'&normalize=true' * normalize}"
        return await self._call("POST", path, Verdict, schema, subject=subject)

    async def id_floor(self, floor: int | None = None) -> IdFloor:
        """Return the highest schema id that counts as used, after raising it to `floor` if given.

        Requires kbroker's registry.
        """
        if floor is None:
            return await self._call("GET", "/id-floor", IdFloor)
        return await self._call("PUT", "/id-floor", IdFloor, {"floor": floor})

    async def _full_name_of(self, subject: str, id: int | UUID) -> str | None:
        """Return the name of a subject with the prefix of the context in which it has this id, or None."""
        try:
            uses = await self.uses_of(id, subject)
        except RegistryRefusal:  # some registries do not support or allow this lookup
            return None
        return next((each.subject for each in uses if each.subject.endswith(f":{subject}")), None)

    async def _call(
        self,
        method: str,
        path: str,
        kind: type[T],
        sent: NewSchema | dict[str, Any] | None = None,
        *,
        subject: str = "",
    ) -> T:
        if method not in ("GET", "POST"):
            self.settings.changes.admit(Effect.ADMIN)
        body = (
            b"" if sent is None else json.dumps(sent if isinstance(sent, dict) else _fields_of(sent)).encode()
        )
        for seconds in RETRY_SECONDS:
            try:
                return await self._call_any_address(method, path, kind, body, subject)
            except _Busy as busy:
                await asyncio.sleep(max(seconds, min(busy.seconds, RETRY_AFTER_SECONDS_MAX)))
        return await self._call_any_address(method, path, kind, body, subject)

    async def _call_any_address(self, method: str, path: str, kind: type[T], body: bytes, subject: str) -> T:
        failures, authorization = [], await self._authorization()
        for address in list(self._addresses):
            try:
                response = await self._ask(address, method, path, body, authorization)
                if response.status == 401 and self._reject_token(authorization):
                    authorization = await self._authorization()
                    response = await self._ask(address, method, path, body, authorization)
                result = _result_of(response, kind, address.endpoint, subject, has_login=bool(authorization))
            except RegistryDown as error:
                failures.append(error)
                continue
            # Try the address that responded first next time.
            self._addresses.sort(key=lambda each: each is not address)
            return result
        raise next((each for each in failures if isinstance(each, _Busy)), failures[0])

    async def _ask(self, address: Http, method: str, path: str, body: bytes, authorization: str) -> Response:
        endpoint, seconds = address.endpoint, READ_SECONDS if method == "GET" else WRITE_SECONDS
        where = f"the schema registry at {endpoint}"
        try:
            async with asyncio.timeout(seconds):
                return await address.send(method, path, _headers(authorization, has_body=bool(body)), body)
        except TimeoutError:
            raise RegistryDown(
                f"{where} did not respond within {seconds:g} s. Is it hung, or behind a firewall?"
            ) from None
        except ssl.SSLCertVerificationError as error:
            raise RegistryDown(
                why_not_accepted(where, error)[0], Cause.REGISTRY_CERTIFICATE_REFUSED
            ) from None
        except ssl.SSLError as error:
            raise RegistryDown(
                f"TLS with {where} failed ({error.reason}). If it does not use TLS, begin its address with http://"
            ) from None
        except BadResponse as error:
            advice = (
                "Does it require a client certificate?"
                if endpoint.is_https
                else "Check its port, and whether it needs https://"
            )
            raise RegistryDown(f"{where} {error}. {advice}") from None
        except OSError as error:
            why = (
                os.strerror(error.errno)
                if error.errno and error.errno > 0
                else error.strerror or "no connection"
            )
            raise RegistryDown(f"{where} cannot be reached ({why})", Cause.REGISTRY_UNREACHABLE) from None

    async def _authorization(self) -> str:
        """Return the value of the Authorization header, or an empty string if there are no credentials."""
        login, token, sasl = self.settings.login, self.settings.token, self._sasl
        if sasl is not None and sasl.password:
            login = (sasl.user, sasl.current_password())
        elif sasl is not None and sasl.tokens is not None and not token:
            token = await asyncio.to_thread(sasl.tokens.get)
        if login is not None:
            return f"Basic {b64encode(':'.join(login).encode(errors='surrogateescape')).decode()}"
        return token and f"Bearer {token}"

    def _reject_token(self, authorization: str) -> bool:
        """Drop the SASL login's token after the registry has rejected it, and tell whether a new one is worth trying."""
        tokens = None if self._sasl is None else self._sasl.tokens
        if tokens is None or self.settings.token or self.settings.login:
            return False
        return tokens.reject(authorization.removeprefix("Bearer "))


def _headers(authorization: str, *, has_body: bool) -> dict[str, str]:
    headers = {"Accept": f"{_MEDIA_TYPE}, application/json", "User-Agent": f"kbroker/{__version__}"}
    if has_body:
        headers["Content-Type"] = _MEDIA_TYPE
    if authorization:
        headers["Authorization"] = authorization
    return headers


def _result_of(response: Response, kind: type[T], endpoint: Endpoint, subject: str, *, has_login: bool) -> T:
    where, status = f"the schema registry at {endpoint}", response.status
    if status in BUSY:
        # Retry-After may also be a date, which is ignored because it depends on the two clocks.
        seconds = response.headers.get(b"retry-after", b"")
        raise _Busy(
            f"{where} is overloaded or limits the request rate (HTTP status {status}). Try again later",
            float(seconds) if seconds.isdigit() else 0,
        )
    is_page = response.headers.get(b"content-type", b"").startswith(b"text/html")
    if is_page and (status == 200 or (status == 401 and b"www-authenticate" not in response.headers)):
        raise RegistryDown(
            f"{endpoint} responded with a web page, so it may be a console. Specify the registry's port, which "
            f"is {DEFAULT_PORT} by default"
        )
    if status == 401:
        words = "rejected the login" if has_login else "needs a login"
        raise RegistryDown(f"{where} {words}", Cause.REGISTRY_LOGIN_REFUSED)
    try:
        if status == 200:
            return msgspec.json.decode(response.body, type=kind)
        error = msgspec.json.decode(response.body, type=_Error)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        if status == 403:
            raise RegistryRefusal(_forbidden(where), 403, 403) from None
        words = f"{endpoint} does not respond like a schema registry (HTTP status {status})"
        raise RegistryDown(f"{words}. Check the scheme, the port and the path of its address") from None
    message = error.message[:MESSAGE_CHARACTERS_MAX].rstrip(".")
    if status >= 500:
        raise RegistryDown(f"{where} has failed: {message} (error {error.error_code})")
    if status == 403:
        message = _forbidden(where) + (message and f": {message}")
    elif error.error_code == NO_ROUTE and endpoint.path:
        message = f"{where} has no such route. Is its address {endpoint._replace(path='')}, without the path?"
    elif error.error_code == NO_SUBJECT and subject:
        raise RegistryRefusal(f"there is no subject {subject!r}", status, NO_SUBJECT, Cause.SUBJECT_MISSING)
    elif error.error_code == NO_VERSION and subject:
        message = f"the subject {subject!r} has no such version"
        raise RegistryRefusal(message, status, NO_VERSION, Cause.SUBJECT_VERSION_MISSING, subject)
    raise RegistryRefusal(
        message or f"{where} rejected the request (error {error.error_code})", status, error.error_code
    )


def _forbidden(where: str) -> str:
    return f"{where} does not allow this request (HTTP status 403)"


def _fields_of(schema: NewSchema) -> dict[str, Any]:
    return {
        "schema": schema.text,
        "schemaType": schema.schema_type,
        "references": msgspec.to_builtins(schema.references),
    }


def _config_path(subject: str | None) -> str:
    return "/config" if subject is None else f"/config/{_segment(subject)}"


def _query_of(subject: str) -> str:
    return subject and f"?subject={_segment(subject)}"


def _segment(subject: str) -> str:
    return quote(subject, safe="", errors="replace")

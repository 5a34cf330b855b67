"""`Catalog` fetches and caches the codecs of a registry's schemas. A `Lookup` provides them for one page or read."""

from __future__ import annotations

import asyncio
import math
import re
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from kbroker.client.decoding.decoded import Decoded, Decoder, Form, Undecodable
from kbroker.client.decoding.formats import as_json
from kbroker.client.decoding.frames import NotFetched, SchemaId
from kbroker.client.errors import ClientError, RegistryDown, RegistryRefusal
from kbroker.client.schemas.registry import (
    INVALID_SCHEMA,
    NO_SCHEMA,
    NO_SUBJECT,
    NO_VERSION,
    SOFT_DELETED,
    Registry,
    Stored,
)
from kbroker.schemas import JSON, PROTOBUF, Reference, SchemaError, parse, resolve
from kbroker.schemas.data import BadData, Codec, codec_of
from kbroker.schemas.errors import MissingLibrary, ParserFailed

# The cache limits, in schemas and in characters including references. The least recently used schema is evicted.
KEPT_MAX, KEPT_CHARACTERS_MAX = 500, 4_000_000
# A failure is cached for this many seconds, or for this multiple of the request's duration if that is longer. Callers
# therefore rarely wait for a hung registry.
FAILURE_SECONDS, FAILURE_FACTOR = 2.0, 3
# A `Lookup` stops querying the registry after this many failed ids, because any binary data may look like a schema id.
# A strict `Lookup` without a time limit has no such limit, because the next id may belong to a matching record.
MISSES_MAX = 100

# The error codes with which a registry reports that a schema or one of its references is missing or invalid.
_LASTING_CODES = (NO_SUBJECT, NO_VERSION, NO_SCHEMA, *SOFT_DELETED, INVALID_SCHEMA)
_CONTEXT = re.compile(r":\.[^:]*:")  # the prefix of a subject outside the default context


class Wanted(NamedTuple):
    """A schema id or GUID, and the subject with which it is looked up."""

    id: SchemaId
    subject: str = ""


class UnusableSchema(ClientError):
    """A schema is invalid or exceeds a limit, so it will fail again."""


class _NotAsked(ClientError):
    """A schema was not looked up, because so many lookups have failed that the data probably has no schema ids."""


class Known(NamedTuple):
    """A schema with the codec that encodes and decodes its records."""

    stored: Stored
    codec: Codec
    characters: int
    fingerprints: dict[str, str]  # the cached results of `fingerprint`

    def fingerprint(self, type_name: str) -> str:
        """Return the schema's format and the `Codec.fingerprint` of one of its types, as in "avro:3fa1"."""
        if type_name not in self.fingerprints:
            parts = self.stored.type.lower(), self.codec.fingerprint(type_name)
            self.fingerprints[type_name] = ":".join(filter(None, parts))
        return self.fingerprints[type_name]


class _Failure(NamedTuple):
    error: ClientError
    until: float


class Catalog:
    """A cache of schemas by id and subject. The schema of an id never changes, so only cached failures expire."""

    def __init__(self, registry: Registry) -> None:
        self.registry = registry
        self._known: dict[Wanted, Known] = {}
        # The key None holds a failure of the entire registry.
        self._failures: dict[Wanted | None, _Failure] = {}
        self._fetching: dict[Wanted, asyncio.Task[None]] = {}

    def close(self) -> None:
        """Cancel the pending requests, and close the connections."""
        for task in self._fetching.values():
            task.cancel()
        self.registry.close()

    def lookup(
        self, explain: Callable[[BaseException], str], *, seconds: float = math.inf, is_strict: bool = False
    ) -> Lookup:
        """Return the decoders for one console page or one read of a topic.

        `explain` turns a failure into a message with its fix.

        `seconds` limits the total wait for schemas. With `is_strict`, a failed lookup raises ClientError, unless the
        schema does not exist or cannot be used. A search or a consumer needs this so that it does not skip records.
        """
        return Lookup(self, explain, seconds, is_strict)

    def forget_failures(self) -> None:
        """Make the next lookup of each missing schema query the registry again."""
        self._failures.clear()

    def kept(self, wanted: Wanted) -> Known | ClientError | None:
        """Return the cached schema or recent failure for an id, or None, without querying the registry."""
        if wanted in self._known:
            known = self._known[wanted] = self._known.pop(wanted)
            return known
        failures = (self._failures.get(wanted), self._failures.get(None))
        return next((each.error for each in failures if each and time.monotonic() < each.until), None)

    async def get(self, wanted: Wanted) -> Known | ClientError:
        """Return a schema, or the error of fetching it. If the caller is cancelled, the request continues and is cached."""
        while (found := self.kept(wanted)) is None:
            if wanted not in self._fetching:
                self._fetching[wanted] = asyncio.create_task(
                    self._fetch(wanted), name=f"fetching schema {wanted.id}"
                )
            await asyncio.shield(self._fetching[wanted])
        return found

    async def compile(self, stored: Stored) -> Known:
        """Fetch a schema's references, and build its codec on a thread."""
        try:
            references = await self._references_of(stored)
            codec = await asyncio.to_thread(
                lambda: codec_of(parse(stored.type, stored.schema, references, is_new=False))
            )
        except SchemaError as error:
            kind = ClientError if isinstance(error, MissingLibrary | ParserFailed) else UnusableSchema
            raise kind(f"the schema {stored.id or stored.guid} cannot be used: {error}") from None
        return Known(stored, codec, len(stored.schema) + sum(map(len, references.values())), {})

    async def _fetch(self, wanted: Wanted) -> None:
        began = time.monotonic()
        try:
            self._keep(wanted, await self.compile(await self.registry.by_id(*wanted)))
        except ClientError as error:
            now = time.monotonic()
            if len(self._failures) >= KEPT_MAX:
                self._failures.clear()
            until = now + max(FAILURE_SECONDS, FAILURE_FACTOR * (now - began))
            self._failures[None if isinstance(error, RegistryDown) else wanted] = _Failure(
                error.with_traceback(None), until
            )
        finally:
            del self._fetching[wanted]

    def _keep(self, wanted: Wanted, known: Known) -> None:
        room = KEPT_CHARACTERS_MAX - known.characters - sum(each.characters for each in self._known.values())
        while self._known and (room < 0 or len(self._known) >= KEPT_MAX):
            room += self._known.pop(next(iter(self._known))).characters
        self._known[wanted] = known

    async def _references_of(self, stored: Stored) -> dict[str, str]:
        """Fetch a schema's references. `resolve` is synchronous, so it is rerun after each missing reference is fetched."""
        fetched: dict[Reference, Stored] = {}
        # A reference that names no context is in the context of the schema.
        context = _CONTEXT.match(stored.subject or "")
        while True:
            try:
                return resolve(
                    stored.references or (),
                    lambda each: (fetched[each].schema, fetched[each].references or ()),
                )
            except KeyError as missing:
                (reference,) = missing.args
            version = reference.version if reference.version > 0 else None
            subject = reference.subject
            if context and not _CONTEXT.match(subject):
                subject = context[0] + subject
            fetched[reference] = await self.registry.version(subject, version, deleted=version is not None)


class Lookup:
    """Provides decoders by schema id to `RecordDecoder`.

    It keeps each id's first result, so that a record is filtered and displayed in the same way.
    """

    def __init__(
        self, catalog: Catalog, explain: Callable[[BaseException], str], seconds: float, is_strict: bool
    ) -> None:
        self._catalog, self._explain = catalog, explain
        self._seconds_left, self._is_strict, self._misses = seconds, is_strict, 0
        self._decoders: dict[Wanted, Decoder] = {}

    def of(self, subject: str) -> _OfSubject:
        """Return the decoders for the keys or values that belong to a subject."""
        return _OfSubject(self, subject)

    def get(self, wanted: Wanted) -> Decoder:
        """Return the decoder for an id, or raise NotFetched. After a failed lookup, the decoder raises Undecodable."""
        if decoder := self._decoders.get(wanted):
            return decoder
        self._take(wanted, self._catalog.kept(wanted) or self._why_not_asked())
        if wanted not in self._decoders:
            raise NotFetched(partial(self._fetch, wanted))
        return self._decoders[wanted]

    async def _fetch(self, wanted: Wanted) -> None:
        began, found = time.monotonic(), None
        with suppress(TimeoutError):
            async with asyncio.timeout(None if self._seconds_left == math.inf else self._seconds_left):
                found = await self._catalog.get(wanted)
        self._seconds_left = self._seconds_left - (time.monotonic() - began) if found else 0
        self._misses += isinstance(found, ClientError)
        self._take(wanted, found or self._why_not_asked())

    def _why_not_asked(self) -> ClientError | None:
        if self._seconds_left <= 0:
            return ClientError(
                f"the schema registry at {self._catalog.registry.settings} is slow to respond. Try again"
            )
        if self._misses >= MISSES_MAX and not (self._is_strict and self._seconds_left == math.inf):
            return _NotAsked(
                f"the schema registry is no longer queried, because {MISSES_MAX} schema id lookups failed"
            )
        return None

    def _take(self, wanted: Wanted, found: Known | ClientError | None) -> None:
        if self._is_strict and isinstance(found, ClientError) and not _is_lasting(found):
            # Raise a new error, because the cached one would keep the traceback and its records alive.
            if isinstance(found, RegistryDown):
                raise RegistryDown(str(found), found.cause)
            raise RegistryDown(f"schema {wanted.id} is not available: {found}", found.cause)
        if len(self._decoders) >= KEPT_MAX:
            self._decoders.clear()
        if isinstance(found, Known):
            self._decoders[wanted] = partial(_decode, wanted.id, found)
        elif found is not None:
            self._decoders[wanted] = partial(_refuse, self._explain(found))


class _OfSubject:
    """The view of a `Lookup` for one subject."""

    def __init__(self, lookup: Lookup, subject: str) -> None:
        self._lookup, self._subject = lookup, subject
        self._latest = Wanted(-1)  # consecutive records usually have the same id

    def get(self, id: SchemaId) -> Decoder:
        if id != self._latest.id:
            self._latest = Wanted(id, self._subject if isinstance(id, int) else "")
        return self._lookup.get(self._latest)


def _is_lasting(error: ClientError) -> bool:
    """Return whether a lookup failed because of the schema itself, so that a later run would fail too."""
    return isinstance(error, UnusableSchema | _NotAsked) or (
        isinstance(error, RegistryRefusal) and error.code in _LASTING_CODES
    )


def _decode(id: SchemaId, known: Known, content: bytes) -> Decoded:
    try:
        readable = known.codec.decode(content)
    except BadData as error:
        raise Undecodable(f"it does not match its schema: {error}") from None
    fingerprint = known.fingerprint(readable.type_name)
    if known.stored.type == JSON:
        return as_json(readable.json)._replace(
            schema_name=str(id), type_name=readable.type_name, fingerprint=fingerprint
        )
    name = f"{id}#{readable.type_name}" if known.stored.type == PROTOBUF else str(id)
    return Decoded(
        Form.JSON,
        readable.json,
        (known.stored.type.lower(),),
        readable.left_out,
        False,
        name,
        readable.type_name,
        fingerprint,
    )


def _refuse(reason: str, content: bytes) -> Decoded:
    raise Undecodable(reason)

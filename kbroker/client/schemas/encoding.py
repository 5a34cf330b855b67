"""`Encoder` serializes JSON with a schema, and writes the schema's id as a prefix or its GUID as a header."""

from __future__ import annotations

import signal
import threading
from functools import partial
from typing import NamedTuple

from kbroker.client.decoding import frames
from kbroker.client.decoding.decoded import Origin
from kbroker.client.errors import ClientError, NotEncodable
from kbroker.client.schemas import originals
from kbroker.client.schemas.catalog import Catalog, Known
from kbroker.client.schemas.names import schema_name
from kbroker.config.text import decode_text
from kbroker.protocol.records import Record
from kbroker.schemas import PROTOBUF
from kbroker.schemas.data import BadData, NotExact, TypeMismatch
from kbroker.schemas.data.codec import seconds_allowed


class _TimeIsOver(BaseException):
    """The encoding time limit was exceeded. This is a BaseException so that libraries do not catch it."""


class Latest(NamedTuple):
    """The version and schema id that a subject without a version stood for."""

    subject: str
    version: int
    id: int


class Encoder:
    """Encodes the key or value (`part`) of records with one schema. `name` is the schema's name as the user typed it."""

    def __init__(
        self,
        part: str,
        name: str,
        known: Known,
        id: frames.SchemaId,
        message: str,
        catalog: Catalog,
        topic: str,
        latest: Latest | None = None,
    ) -> None:
        self.latest = latest  # None if the user specified a version or an id
        self.part, self._goal, self._known, self._id, self._message = (
            part,
            f"the schema {name}",
            known,
            id,
            message,
        )
        self._catalog, self._subject = catalog, frames.subject_of(topic, part)
        # For each original schema, the result of `Codec.conversion_from`, or the error of looking for the schema.
        self._conversions: dict[Origin, object] = {}
        self._frame, self._has_signal_handler = frames.frame_of(id), False

    @classmethod
    async def open(cls, catalog: Catalog, part: str, text: str, topic: str) -> Encoder:
        """Fetch the schema that `text` names. An id is looked up with the subject of `topic`."""
        name = schema_name(text)
        known = await catalog.compile(await catalog.registry.find(name, frames.subject_of(topic, part)))
        stored, id = known.stored, known.stored.id if name.id is None else name.id
        if id is None:
            raise ClientError(
                f"the schema registry did not return the id of {text}. Specify the schema by its id"
            )
        if name.message and stored.type != PROTOBUF:
            raise ClientError(
                f"{text} is not a Protobuf schema, so it has no messages. Remove #{name.message}"
            )
        if stored.rules and (stored.rules.get("domainRules") or stored.rules.get("encodingRules")):
            raise ClientError(
                f"the schema {text} has rules, such as encryption, which kbroker does not run. Use your own serializer"
            )
        latest = None
        if name.id is None and name.version is None and isinstance(id, int):
            latest = Latest(name.subject, stored.version or 1, id)
        return cls(part, text.strip(), known, id, name.message, catalog, topic, latest)

    def encoded(
        self,
        record: Record,
        decoded_as: str = "",
        to_convert: str = "",
        origin: Origin | None = None,
        to_accept: str = "",
    ) -> Record:
        """Return the record with its key or value encoded, and without an earlier schema id header. A null stays null.

        `decoded_as` is the `Decoded.type_name` that the result must keep. If it cannot, the error ends with the advice
        `to_convert`. With `origin`, each field must also keep its value, or the error ends with `to_accept`. The first
        record of an origin may raise `frames.NotFetched`.
        """
        data, header_name = getattr(record, self.part), frames.HEADERS[self.part]
        if data is None:
            return record
        conversion = origin and self._conversion_from(origin, to_convert, to_accept)
        seconds = seconds_allowed(len(data))
        try:
            is_limited = self._start_timer(seconds)
            try:
                content, indexes = self._known.codec.encode(
                    decode_text(data), self._message, decoded_as=decoded_as, original=conversion
                )
            finally:
                if is_limited:
                    signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        except TypeMismatch as error:
            raise NotEncodable(self.part, self._goal, f"{error}. {to_convert}") from None
        except NotExact as error:
            assert origin is not None
            words = f"{error}. Specify the record's original schema (id {origin.schema_id} in the source's registry)"
            raise NotEncodable(self.part, self._goal, f"{words}. {to_accept}") from None
        except BadData as error:
            raise NotEncodable(self.part, self._goal, str(error)) from None
        except ValueError as error:
            raise NotEncodable(self.part, self._goal, f"it is {error}") from None
        except _TimeIsOver:
            raise NotEncodable(self.part, self._goal, f"checking it takes more than {seconds:g} s") from None
        offset, timestamp, key, value, headers = record
        if headers:
            headers = tuple(each for each in headers if each[0] != header_name)
        if isinstance(self._id, int):
            content = self._frame + indexes + content
        else:
            headers = (*headers, (header_name, self._frame + indexes))
        if self.part == "key":
            return Record(offset, timestamp, content, value, headers)
        return Record(offset, timestamp, key, content, headers)

    def _start_timer(self, seconds: float) -> bool:
        """Have _TimeIsOver raised after `seconds` of CPU time, and return True.

        The timer needs a signal, so only the main thread has a limit. The signal's handler stays installed, because
        installing it takes longer than encoding a small record.
        """
        if threading.current_thread() is not threading.main_thread():
            return False
        if not self._has_signal_handler:
            signal.signal(signal.SIGVTALRM, _end)
            self._has_signal_handler = True
        signal.setitimer(signal.ITIMER_VIRTUAL, seconds)
        return True

    def _conversion_from(self, origin: Origin, to_convert: str, to_accept: str) -> object:
        if origin not in self._conversions:
            format, own = origin.fingerprint.partition(":")[0], self._known.stored.type.lower()
            if format != own:
                words = f"it was decoded from {format}, but the schema is {own}. {to_convert}"
                raise NotEncodable(self.part, self._goal, words)
            if origin.fingerprint != self._known.fingerprint(origin.type_name):
                raise frames.NotFetched(partial(self._compare, origin))
            self._conversions[origin] = None
        if isinstance(conversion := self._conversions[origin], ClientError):
            words = (
                f"it was decoded with another schema, which is needed to convert its fields, but {conversion}. "
                f"Register that schema (id {origin.schema_id} in the source's registry) in this registry, and "
                f"specify it. {to_accept}"
            )
            raise NotEncodable(self.part, self._goal, words)
        return conversion

    async def _compare(self, origin: Origin) -> None:
        try:
            original = await originals.find(self._catalog, origin, self._known.stored, self._subject)
        except ClientError as error:
            self._conversions[origin] = error
        else:
            self._conversions[origin] = self._known.codec.conversion_from(original.codec, origin.type_name)
        finally:
            self._catalog.registry.close()  # no request may follow for a long time


def _end(*_: object) -> None:
    raise _TimeIsOver

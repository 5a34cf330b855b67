"""`Encoder` serializes JSON with a schema, and writes the schema's id as a prefix or its GUID as a header."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from kbroker.client.decoding import frames
from kbroker.client.errors import ClientError, NotEncodable
from kbroker.client.schemas.catalog import Catalog, Known
from kbroker.client.schemas.names import schema_name
from kbroker.config.text import decode_text
from kbroker.protocol.records import Record
from kbroker.schemas import PROTOBUF
from kbroker.schemas.data import BadData, TypeMismatch
from kbroker.schemas.data.codec import seconds_allowed


class _TimeIsOver(BaseException):
    """The encoding time limit was exceeded. This is a BaseException so that libraries do not catch it."""


class Encoder:
    """Encodes the key or value (`part`) of records with one schema. `name` is the schema's name as the user typed it."""

    def __init__(self, part: str, name: str, known: Known, id: frames.SchemaId, message: str) -> None:
        self.part, self._goal, self._known, self._id, self._message = (
            part,
            f"the schema {name}",
            known,
            id,
            message,
        )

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
        return cls(part, text.strip(), known, id, name.message)

    def encoded(self, record: Record, decoded_as: str = "", to_convert: str = "") -> Record:
        """Return the record with its key or value encoded, and without an earlier schema id header. A null stays null.

        `decoded_as` is the `Decoded.type_name` that the result must keep. If it cannot, the error ends with the advice
        `to_convert`.
        """
        data, header_name = getattr(record, self.part), frames.HEADERS[self.part]
        if data is None:
            return record
        seconds = seconds_allowed(len(data))
        try:
            with _limited(seconds):
                content, indexes = self._known.codec.encode(
                    decode_text(data), self._message, decoded_as=decoded_as
                )
        except TypeMismatch as error:
            raise NotEncodable(self.part, self._goal, f"{error}. {to_convert}") from None
        except BadData as error:
            raise NotEncodable(self.part, self._goal, str(error)) from None
        except ValueError as error:
            raise NotEncodable(self.part, self._goal, f"it is {error}") from None
        except _TimeIsOver:
            raise NotEncodable(self.part, self._goal, f"checking it takes more than {seconds:g} s") from None
        headers = tuple(each for each in record.headers if each[0] != header_name)
        if isinstance(self._id, int):
            content = frames.frame_of(self._id) + indexes + content
        else:
            headers += ((header_name, frames.frame_of(self._id) + indexes),)
        if self.part == "key":
            return record._replace(key=content, headers=headers)
        return record._replace(value=content, headers=headers)


@contextmanager
def _limited(seconds: float) -> Iterator[None]:
    """Raise _TimeIsOver after `seconds` of CPU time. This needs a signal, so other threads have no limit."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def end(*_: object) -> None:
        raise _TimeIsOver

    before = signal.signal(signal.SIGVTALRM, end)
    signal.setitimer(signal.ITIMER_VIRTUAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, before)

"""`RegistryCodecs`: encodes and decodes a test's keys and values with the schemas of one registry.

The codecs are those of `kbroker produce` and `kbroker consume`. They run next to the registry in the broker process,
because they need an event loop, sockets, temporary files and child processes, all of which a test may have patched.
Encoding runs on a worker thread, where `Encoder` sets no signal handler and does not block the registry.

Arguments and results are JSON values, so bytes travel as Latin-1 strings. `schema_records` is the caller.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from kbroker.client.decoding import frames
from kbroker.client.decoding.decoded import Undecodable
from kbroker.client.errors import ClientError, NotEncodable, RegistryDown
from kbroker.client.schemas.catalog import KEPT_MAX, Catalog
from kbroker.client.schemas.encoding import Encoder
from kbroker.client.schemas.names import schema_name
from kbroker.client.schemas.registry import Registry
from kbroker.client.schemas.settings import RegistrySettings, endpoints_of
from kbroker.protocol.record import Record

# An encoded key or value, and the header that has its schema GUID, or None if the schema id precedes the data.
Framed = tuple[str, str | None]


class RegistryCodecs:
    """The cached codecs of the registry at `url`. All methods must be called in the same event loop."""

    def __init__(self, url: str) -> None:
        self._catalog = Catalog(Registry(RegistrySettings(tuple(endpoints_of(url, "schema_registry")))))
        self._encoders: dict[tuple[str, str, int | None], Encoder] = {}  # by part, schema name and schema id

    def close(self) -> None:
        """Close the connections to the registry."""
        self._catalog.close()

    async def encode(self, topic: str, part: str, schema: str, texts: list[str]) -> list[Framed | str]:
        """Encode JSON texts as a topic's "key" or "value". The result ends with the reason if one does not match."""
        with _as_builtin_errors():
            # Look the name up on every call, because a subject may have a new version. Compile each schema only once.
            stored = await self._catalog.registry.find(schema_name(schema), frames.subject_of(topic, part))
            key = part, schema, stored.id
            if (encoder := self._encoders.get(key)) is None:
                if len(self._encoders) >= KEPT_MAX:
                    self._encoders.clear()
                encoder = self._encoders[key] = await Encoder.open(self._catalog, part, schema, topic)
        return await asyncio.to_thread(_encoded, encoder, texts)

    async def decode(self, topic: str, part: str, items: list[Framed]) -> list[tuple[str | None, str]]:
        """Return the JSON text of each key or value, or else None and the reason why it cannot be decoded."""
        schemas = self._catalog.lookup(str, is_strict=True).of(frames.subject_of(topic, part))
        results: list[tuple[str | None, str]] = []

        def decode_the_rest() -> None:
            for data, header in items[len(results) :]:
                try:
                    id, content = frames.split(((header or "") + data).encode("latin-1"))
                    results.append((schemas.get(id)(content).data.decode(), ""))
                except Undecodable as error:
                    results.append((None, str(error)))

        try:
            with _as_builtin_errors():
                await frames.with_schemas(decode_the_rest)
        finally:
            self._catalog.forget_failures()  # the test may register a missing schema next
        return results


def _encoded(encoder: Encoder, texts: list[str]) -> list[Framed | str]:
    results: list[Framed | str] = []
    for text in texts:
        data = text.encode(errors="backslashreplace")
        try:
            record = encoder.encoded(Record(-1, -1, data, data, ()))
        except NotEncodable as error:
            return [*results, str(error)]
        header = dict(record.headers).get(frames.HEADERS[encoder.part])
        results.append(
            (getattr(record, encoder.part).decode("latin-1"), header.decode("latin-1") if header else None)
        )
    return results


@contextmanager
def _as_builtin_errors() -> Iterator[None]:
    try:
        yield
    except RegistryDown as error:
        raise RuntimeError(str(error)) from None
    except ClientError as error:
        raise ValueError(str(error)) from None

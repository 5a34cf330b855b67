"""Writes the options with which `kbroker consume` finds a key that `kbroker produce` has encoded.

`consume -k` compares a key as it displays it, which can differ from the input of `produce`, for example in the order of
an Avro record's fields. The key is therefore decoded again, in the same way as `consume` will decode it.
"""

from __future__ import annotations

import re
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from kbroker.cli.connecting.registry_option import required_registry
from kbroker.client.errors import ClientError
from kbroker.protocol.record import Record

if TYPE_CHECKING:
    from kbroker.client.settings import ClientSettings

# A proposed command has a placeholder instead of any other key, which may be binary or very long.
_PLAIN_KEY = re.compile(rb"[\w.:@/+=-]{1,100}")
_DECODED_KEY = re.compile(r"[^`]{1,200}")
_PLACEHOLDER = "KEY"


class KeyLookup(NamedTuple):
    """The options of `produce` that determine the format of its keys."""

    settings: ClientSettings
    key_as: str
    has_schema: bool
    registry_flag: str | None

    async def options(self, topic: str, key: bytes) -> list[str]:
        """Return the options of `consume` that select the records with this encoded key."""
        if self.has_schema:
            from kbroker.cli.advice.fixes import registry_options

            return ["-k", _shown(await self._by_schema(topic, key)), *registry_options(self.registry_flag)]
        if self.key_as == "text":
            return ["-k", key.decode() if _PLAIN_KEY.fullmatch(key) else _PLACEHOLDER]
        from kbroker.client.decoding.records import RecordDecoder

        format = self.key_as.rstrip("0123456789")  # `consume` takes a number's size from its bytes
        decoded = RecordDecoder(topic, key_as=format).key(_record_with(key))
        return ["-k", _shown(decoded.text if decoded else ""), "--key-as", format]

    async def _by_schema(self, topic: str, key: bytes) -> str:
        """Return the key as JSON, or an empty string if it cannot be decoded."""
        from kbroker.client.decoding.decoded import Form
        from kbroker.client.decoding.frames import with_schemas
        from kbroker.client.decoding.records import RecordDecoder
        from kbroker.client.schemas.catalog import Catalog

        try:
            with closing(Catalog(required_registry(self.settings, self.registry_flag))) as catalog:
                decoder = RecordDecoder(topic, schemas=catalog.lookup(str, is_strict=True))
                decoded = await with_schemas(partial(decoder.key, _record_with(key)))
        except ClientError:
            return ""
        return decoded.text if decoded and decoded.form is Form.JSON else ""


def _record_with(key: bytes) -> Record:
    return Record(-1, -1, key, None, ())


def _shown(text: str) -> str:
    return text if text.isprintable() and _DECODED_KEY.fullmatch(text) else _PLACEHOLDER

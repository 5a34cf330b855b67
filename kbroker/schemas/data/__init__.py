"""Convert schema-encoded record keys and values to and from JSON. Callers handle schema ids and the registry."""

from __future__ import annotations

from kbroker.schemas.data.codec import BadData, Codec, Encoded, NotExact, Readable, TypeMismatch
from kbroker.schemas.model import AVRO, PROTOBUF, Schema

__all__ = ["BadData", "Codec", "Encoded", "NotExact", "Readable", "TypeMismatch", "codec_of"]


def codec_of(schema: Schema) -> Codec:
    """Return the codec for a schema. May block to import the format's library, and may raise SchemaError."""
    if schema.schema_type == AVRO:
        from kbroker.schemas.data.avro import AvroCodec

        return AvroCodec(schema.native())
    if schema.schema_type == PROTOBUF:
        from kbroker.schemas.data.protobuf import ProtobufCodec

        return ProtobufCodec(schema.native())
    from kbroker.schemas.data.json_schema import JsonCodec

    return JsonCodec(schema.native())

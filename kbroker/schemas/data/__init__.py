"""Keys and values that have a schema, to JSON and back. Knows no frames, ids or registries."""

from __future__ import annotations

from kbroker.schemas.data.codec import BadData, Codec, Encoded, Readable
from kbroker.schemas.model import AVRO, PROTOBUF, Schema

__all__ = ["BadData", "Codec", "Encoded", "Readable", "codec_of"]


def codec_of(schema: Schema) -> Codec:
    """Return the codec of a schema. Blocks while the format's library is imported, and raises a SchemaError."""
    if schema.schema_type == AVRO:
        from kbroker.schemas.data.avro import AvroCodec

        return AvroCodec(schema.native())
    if schema.schema_type == PROTOBUF:
        from kbroker.schemas.data.protobuf import ProtobufCodec

        return ProtobufCodec(schema.native())
    from kbroker.schemas.data.json_schema import JsonCodec

    return JsonCodec(schema.native())

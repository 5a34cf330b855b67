"""The formats that a person can choose, with their labels. Apart from the decoders, so that `--help` loads none."""

AUTO = "auto"
FORMATS = {
    AUTO: "automatic",
    "json": "JSON",
    "text": "text",
    "hex": "hex",
    "int": "integer",
    "float": "floating point",
    "uuid": "UUID",
    "utf-16": "UTF-16",
    "msgpack": "MessagePack",
    "gzip": "gzip",
    "confluent": "Confluent frame",
    "connect": "Connect payload",
}
# The formats whose text can be sent. A number names its size, which a reader takes from the bytes.
PLAIN_FORMATS = {
    "hex": "hex",
    "int8": "an integer of 1 byte",
    "int16": "an integer of 2 bytes",
    "int32": "an integer of 4 bytes",
    "int64": "an integer of 8 bytes",
    "float32": "floating point of 4 bytes",
    "float64": "floating point of 8 bytes",
    "uuid": "a UUID of 16 bytes",
}

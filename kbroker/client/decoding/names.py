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

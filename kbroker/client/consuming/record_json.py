"""A record as the JSON object that `kbroker produce` reads. Bytes that are not UTF-8 become base64."""

from __future__ import annotations

from base64 import b64encode
from typing import Any

from kbroker.model import PartitionKey
from kbroker.protocol.record import BinaryName, Record, name_bytes


def document(tp: PartitionKey, record: Record) -> dict[str, Any]:
    """Return a record as a JSON-serializable dict."""
    found: dict[str, Any] = {
        "topic": tp[0],
        "partition": tp[1],
        "offset": record.offset,
        "timestamp": record.timestamp,
    }
    for name, data in (("key", record.key), ("value", record.value)):
        try:
            found[name] = None if data is None else data.decode()
        except UnicodeDecodeError:
            found[f"{name}_base64"] = b64encode(data or b"").decode()
    if record.headers:
        found.update(_headers(record))
    return found


def _headers(record: Record) -> dict[str, Any]:
    for name, _ in record.headers:
        if type(name) is BinaryName:
            return {
                "binary_headers": [
                    (_base64(name_bytes(each)), _base64(value)) for each, value in record.headers
                ]
            }
    try:
        named = [(name, None if value is None else value.decode()) for name, value in record.headers]
    except UnicodeDecodeError:
        return {"headers_base64": [(name, _base64(value)) for name, value in record.headers]}
    as_dict = dict(named)
    return {"headers": as_dict if len(as_dict) == len(named) else named}


def _base64(data: bytes | None) -> str | None:
    return None if data is None else b64encode(data).decode()

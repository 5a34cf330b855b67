"""Bytes that Kafka's serializers and Connect's JsonConverter have written. Serialize.java has the command."""

from pathlib import Path

_LINES = (Path(__file__).parent / "java.txt").read_text().splitlines()
JAVA = {name: bytes.fromhex(data) for name, data in map(str.split, _LINES)}

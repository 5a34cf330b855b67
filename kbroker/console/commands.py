"""The `kbroker` commands that do what a page does, as a shell reads them. None of them has a secret."""

from __future__ import annotations

import shlex

import msgspec

from kbroker.client.batches import ConsumedRecord
from kbroker.client.record_json import document
from kbroker.client.settings import ClientSettings
from kbroker.console.display import visible

# A longer record is named by a file in its command.
RECORD_BYTES_MAX = 4096


class Commands:
    """Writes commands for one cluster and one user."""

    def __init__(self, settings: ClientSettings, user: str | None, mechanism: str | None) -> None:
        self._connection = ["-b", ",".join(map(str, settings.bootstrap)), *["--tls"] * settings.tls]
        if user and mechanism:
            self._connection += ["--sasl-user", user, "--sasl-mechanism", mechanism]

    def of(self, verb: str, name: str | None = None, *options: str) -> str:
        """Return the command of a verb, such as "topic delete", for a topic or a group."""
        if name is not None and name.startswith("-"):
            return _joined(["kbroker", *verb.split(), *options, *self._connection, "--", name])
        named = [] if name is None else [name]
        return _joined(["kbroker", *verb.split(), *named, *options, *self._connection])

    def producing(self, topic: str, partition: int, record: ConsumedRecord) -> str:
        """Return the command that sends a record."""
        fields = document((topic, partition), record)
        line = msgspec.json.encode(
            {name: value for name, value in fields.items() if name not in ("topic", "offset", "timestamp")}
        )
        command = self.of("produce", topic, "--input", "json")
        if len(line) > RECORD_BYTES_MAX:
            return f"{command} < record.jsonl"
        return f"printf '%s\\n' {shlex.quote(visible(line.decode()))} | {command}"


def _joined(words: list[str]) -> str:
    return " ".join(map(_quoted, words))


def _quoted(word: str) -> str:
    """Return a word for a shell. A terminal obeys pasted control characters even in quotes, so they are escaped."""
    if word.isprintable():
        return shlex.quote(word)
    escaped = (
        each
        if each.isprintable() and each not in "'\\"
        else "".join(f"\\{byte:03o}" for byte in each.encode())
        for each in word
    )
    return "$'" + "".join(escaped) + "'"

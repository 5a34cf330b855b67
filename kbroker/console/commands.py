"""Build the shell-quoted `kbroker` commands that are equivalent to console actions. They never contain secrets."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping

import msgspec

from kbroker.client.commands import ADMIN_FILE, ClusterCommands
from kbroker.client.consuming.record_json import document
from kbroker.client.decoding.decoded import SCHEMA_STEP, Origin
from kbroker.client.schemas.settings import INHERIT, RegistrySettings
from kbroker.client.settings import ClientSettings
from kbroker.client.shell import shell_line
from kbroker.console.display import visible
from kbroker.protocol.record import Record

# If a record's JSON is longer than this, the displayed command reads it from a file instead of including it.
RECORD_BYTES_MAX = 4096


class Commands:
    """Builds command lines with the connection options for one cluster and one user."""

    def __init__(
        self,
        settings: ClientSettings,
        user: str | None,
        mechanism: str | None,
        registry: RegistrySettings | None = None,
        *,
        is_shared: bool = False,
    ) -> None:
        """With `is_shared`, the commands are run on other machines, so they must not use local paths or profiles."""
        self._registry = [] if registry is None else ["--schema-registry", str(registry)]
        self._inherits_login = bool(registry and registry.inherits_login and user)
        files = {flag: str(path) for flag, path in settings.tls_files.items()}
        # A console that other machines can reach never has a client certificate, so only --ca is needed.
        if is_shared:
            files = {"--ca": os.path.basename(files.get("--ca", "ca.pem"))} if files else {}
        self._login = [word for pair in files.items() for word in pair]
        if user and mechanism:
            self._login += ["--sasl-user", user, "--sasl-mechanism", mechanism]
        servers = ["-b", ",".join(map(str, settings.bootstrap))]
        self._connection = [*servers, *["--tls"] * settings.tls, *self._login]
        # An administrator's own properties file has both the login and the TLS settings.
        self._administrator = [*servers, *["--command-config", ADMIN_FILE] * bool(settings.tls or mechanism)]
        is_own_login = not is_shared and user == (settings.sasl and settings.sasl.user)
        if settings.profile and is_own_login:
            self._connection = self._login = ["--profile", settings.profile]
            self._inherits_login = False
        # A properties file may have settings for which there are no flags, such as OAuth and Java's key stores.
        elif is_own_login and "--command-config" in (typed := settings.commands.connection):
            self._connection = self._login = [*servers * ("-b" not in typed), *typed]
        # The CLI rejects login flags while a profile is active, unless -b is passed too.
        elif settings.profile and user:
            self._login = self._connection

    def of(self, subcommand: str, name: str | None = None, *options: str) -> str:
        """Return the command line for a subcommand such as "topic delete". `name` is the topic or group to act on."""
        if name is not None and name.startswith("-"):
            return self._line(subcommand, [*options, *self._connection, "--", name])
        named = [] if name is None else [name]
        return self._line(subcommand, [*named, *options, *self._connection])

    @property
    def for_messages(self) -> ClusterCommands:
        """A builder for the commands that the client's warning messages suggest to this user."""
        return ClusterCommands(tuple(self._connection), tuple(self._administrator))

    def of_registry(self, subcommand: str, *names: str) -> str:
        """Return the command line for a subcommand that contacts only the schema registry."""
        options = [*self._registry, *self._login]
        words = [*options, "--", *names] if names[0].startswith("-") else [*names, *options]
        return self._line(subcommand, words)

    def consuming(self, topic: str, partition: int, offset: int, *, has_schema: bool) -> str:
        """Return the command that prints a record."""
        place = ["--partition", str(partition), "--from", str(offset), "--max-records", "1"]
        # The record may belong to an open or aborted transaction.
        place += ["--isolation", "read_uncommitted"]
        return self.of("consume", topic, *place, "--output", "json", *self._registry * has_schema)

    def producing(
        self,
        topic: str,
        partition: int,
        record: Record,
        schemas: Mapping[str, str] | None = None,
        origins: Mapping[str, Origin] | None = None,
    ) -> str:
        """Return the command that produces a record.

        `schemas` maps "key" and "value" to the schemas that encode them, and `origins` to those that decoded them.
        """
        fields = document((topic, partition), record)
        for part, origin in (origins or {}).items():
            if origin.type_name and part in (schemas or {}):
                fields[f"{part}_format"] = [f"{SCHEMA_STEP}{origin.schema_id}", "json"]
                fields[f"{part}_type"], fields[f"{part}_fingerprint"] = origin.type_name, origin.fingerprint
        line = msgspec.json.encode(
            {name: value for name, value in fields.items() if name not in ("topic", "offset", "timestamp")}
        )
        options = [f"--{part}-schema={name}" for part, name in (schemas or {}).items()]
        options += self._registry * bool(options)
        command = self.of("produce", topic, "--input", "json", *options)
        if len(line) > RECORD_BYTES_MAX:
            return f"{command} < record.jsonl"
        return f"printf '%s\\n' {shlex.quote(visible(line.decode()))} | {command}"

    def _line(self, subcommand: str, words: list[str]) -> str:
        inherits = self._inherits_login and self._registry[0] in words
        variable = [f"KBROKER_SCHEMA_REGISTRY_LOGIN={INHERIT}"] * inherits
        return shell_line([*variable, "kbroker", *subcommand.split(), *words])

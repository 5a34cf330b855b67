"""The profiles of the command line: where they are stored, and which one a subcommand uses.

A profile is a client.properties file in a private directory, `~/.config/kbroker/profiles/NAME.properties`. It is read
like a --command-config file, with the same checks and config providers. The file `current` in that directory has the
name of the profile that `kbroker profile use` selected.

A subcommand's cluster comes from the first of these: --profile; -b, KBROKER_BOOTSTRAP or --command-config;
KBROKER_PROFILE; the current profile; localhost. A script that specifies its cluster is thus unaffected by profiles.

Invariant: a profile is used completely or not at all, so no flag or variable can send its login to another address.
"""

from __future__ import annotations

import itertools
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import click

from kbroker.client.errors import ClientError
from kbroker.client.shell import shell_line

VARIABLE = "KBROKER_PROFILE"
SUFFIX, CURRENT = ".properties", "current"
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_LOGIN_OPTIONS = ("tls", "ca", "cert", "key", "sasl_user", "sasl_mechanism")


class Profiles:
    """The directory that stores one user's profiles. The directory need not exist yet."""

    def __init__(self, environment: Mapping[str, str] = os.environ) -> None:
        base = environment.get("XDG_CONFIG_HOME", "")
        if not os.path.isabs(base):  # the XDG specification says to ignore a relative path
            base = os.path.join(environment.get("HOME") or os.path.expanduser("~"), ".config")
        self.folder = Path(base, "kbroker", "profiles")
        self._variable = environment.get(VARIABLE)

    def names(self) -> list[str]:
        """Return the names of all profiles, sorted."""
        try:
            files = os.listdir(self.folder)
        except (FileNotFoundError, NotADirectoryError):
            return []
        except OSError as error:
            raise ClientError(f"{self.folder} cannot be read: {error.strerror}") from None
        return sorted(
            filter(_NAME.fullmatch, (each.removesuffix(SUFFIX) for each in files if each.endswith(SUFFIX)))
        )

    def file_of(self, name: str) -> Path:
        """Return the path of a profile's file, which need not exist. Raises ClientError if the name is invalid."""
        if not _NAME.fullmatch(name):
            raise ClientError(
                f"{name[:80]!r} is not a valid profile name. Use up to 64 letters, digits, '.', '_' and '-'"
            )
        return self.folder / f"{name}{SUFFIX}"

    def existing(self, name: str, named_by: str = "") -> Path:
        """Return a profile's file, or raise ClientError if the profile does not exist.

        `named_by` is added to the error message, to say where the name came from.
        """
        file = self.file_of(name)
        if not os.path.lexists(file):
            from kbroker.cli.terminal.output import did_you_mean

            names = self.names()
            hint = (
                did_you_mean(name, names, otherwise=", ".join(names))
                or f". Create it with `kbroker profile create {name} -b HOST:PORT`"
            )
            raise ClientError(f"there is no profile {name}{named_by}{hint}")
        return file

    def current(self) -> str | None:
        """Return the name that `kbroker profile use` has stored."""
        file = self.folder / CURRENT
        # This is also False if the home directory is inaccessible, as it can be after sudo or in a container.
        if not os.path.exists(file):
            return None
        from kbroker.config.text import read_text
        from kbroker.errors import StartError

        try:
            return read_text(str(file)).strip() or None
        except StartError as error:
            raise ClientError(f"{error}. To remove the file, run `kbroker profile clear`") from None

    def in_effect(self) -> str | None:
        """Return the default profile: KBROKER_PROFILE, or else the current profile. An empty variable disables profiles."""
        return self.current() if self._variable is None else self._variable.strip() or None

    def set_current(self, name: str | None) -> None:
        """Make `name` the current profile, or unset the current profile if `name` is None."""
        if name is None:
            self._remove(self.folder / CURRENT)
        else:
            self.existing(name)
            self._write(self.folder / CURRENT, f"{name}\n")

    def free_name(self, wish: str) -> str:
        """Return an unused profile name based on `wish`, or on "kafka" if `wish` is not a valid name."""
        base = wish if _NAME.fullmatch(f"{wish}-999") else "kafka"
        names = itertools.chain([base], (f"{base}-{number}" for number in itertools.count(2)))
        return next(name for name in names if not os.path.lexists(self.file_of(name)))

    def save(self, name: str, options: Mapping[str, str]) -> Path:
        """Write a profile with these client properties, and return its file."""
        from kbroker.config.properties import properties_text

        file = self.file_of(name)
        self._write(
            file, properties_text("A profile of kbroker, in the format of a client.properties.", options)
        )
        return file

    def delete(self, name: str) -> None:
        """Delete a profile, and unset it if it is the current profile."""
        file = self.existing(name)
        if self.current() == name:
            self.set_current(None)
        self._remove(file)

    def _write(self, file: Path, text: str) -> None:
        """Replace a file atomically, without ever making it readable by other users."""
        import tempfile

        try:
            self.folder.mkdir(0o700, parents=True, exist_ok=True)
            handle, temporary = tempfile.mkstemp(dir=self.folder, prefix=".")
            try:
                with os.fdopen(handle, "w", encoding="ascii") as opened:
                    opened.write(text)
                    opened.flush()
                    os.fsync(handle)
                os.replace(temporary, file)
            finally:
                Path(temporary).unlink(missing_ok=True)
        except OSError as error:
            raise ClientError(
                f"{file} cannot be written: {error.strerror}. Set XDG_CONFIG_HOME to use another directory"
            ) from None

    def _remove(self, file: Path) -> None:
        try:
            file.unlink(missing_ok=True)
        except OSError as error:
            raise ClientError(f"{file} cannot be removed: {error.strerror}") from None


class Choice(NamedTuple):
    """The profile that a subcommand uses, and how it was selected."""

    name: str
    file: Path
    # Whether --profile selected it. That flag also overrides the variables that specify a cluster or a registry.
    is_typed: bool
    by_variable: bool = False


def choose(options: Mapping[str, Any], environment: Mapping[str, str] = os.environ) -> Choice | None:
    """Return the profile that the connection options select, or None.

    Raises UsageError if the profile is combined with other connection flags.
    """
    profiles, name = Profiles(environment), options["profile"]
    login = [f"--{each.replace('_', '-')}" for each in _LOGIN_OPTIONS if options[each] not in (None, False)]
    has_address = options["bootstrap"] is not None
    if name is not None:
        mixed = ["-b"] * (has_address and not options["by_variable"])
        mixed += ["--command-config"] * (options["command_config"] is not None) + login
        if mixed:
            raise click.UsageError(
                f"--profile sets all connection options. Remove either {mixed[0]} or --profile"
            )
        if not name.strip():
            raise click.UsageError(
                "--profile is empty, possibly because a shell variable is not set. Specify a name, or omit the option"
            )
        return Choice(name, profiles.existing(name), is_typed=True)
    if has_address or options["command_config"] is not None or (name := profiles.in_effect()) is None:
        return None
    if login:
        raise click.UsageError(
            f"the profile {name} sets all connection options. Remove {login[0]}, or specify the cluster with "
            "-b HOST:PORT"
        )
    named_by = f", which is set in {VARIABLE}" if VARIABLE in environment else ", which is the current one"
    return Choice(
        name, profiles.existing(name, named_by), is_typed=False, by_variable=VARIABLE in environment
    )


def exposure_of(file: Path) -> str:
    """Return a warning if other users can access a profile's file, for example after it was copied. Otherwise return ""."""
    try:
        is_open = file.stat().st_mode & 0o077 and file.resolve().parent.stat().st_mode & 0o011
    except OSError:
        return ""  # the error is reported when the file is read
    if not is_open:
        return ""
    restricting = shell_line(["chmod", "600", str(file)])
    return f"warning: other users have access to {file}. Restrict the file with `{restricting}`"

"""`kbroker profile ...`: create, list, use, print and delete the named connections of the command line."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Any

import click

from kbroker.cli.common import (
    Failure,
    ask_password,
    complete_profiles,
    confirm,
    local,
    login_options,
    output_option,
    yes_option,
)
from kbroker.cli.connecting import profiles
from kbroker.cli.connecting.profiles import Profiles
from kbroker.cli.terminal.help_layout import ConnectionOption, Group
from kbroker.cli.terminal.output import Column, Table, print_json, printable, prints, show
from kbroker.cli.terminal.questions import Question
from kbroker.client.errors import Cause, ClientError
from kbroker.client.options import READ_ONLY

REGISTRY_URL = "schema.registry.url"

PROFILES = Table(
    "One row for each profile.",
    Column("profile", "profile", "The profile's name."),
    Column("current", "current", "Whether subcommands use this profile when no cluster is specified."),
    Column(
        "bootstrap_servers",
        "brokers",
        "The bootstrap servers, or unknown if the profile's file cannot be read.",
    ),
    Column("schema_registry", "schema registry", "The schema registry's address, if the profile has one."),
    Column("read_only", "read-only", "Whether the profile is read-only."),
)

name_argument = click.argument("name", shell_complete=complete_profiles)


@click.group(cls=Group)
def profile() -> None:
    """Save connections to clusters under a name, and switch between them.

    The order of precedence is --profile, then $KBROKER_PROFILE, then the current profile. The last two apply
    only if none of -b, $KBROKER_BOOTSTRAP and --command-config is set.
    """


@profile.command()
@click.argument("name")
@click.option(
    "-b",
    "--bootstrap-server",
    "bootstrap",
    cls=ConnectionOption,
    metavar="HOST:PORT",
    help="The bootstrap servers, separated by commas [default: from --command-config].",
)
@login_options
@click.option(
    "--schema-registry",
    metavar="URL",
    help="The cluster's schema registry. Its login is copied from $KBROKER_SCHEMA_REGISTRY_LOGIN.",
)
@click.option(
    "--read-only/--no-read-only",
    default=None,
    help="Refuse everything that changes the cluster or its registry [default: only if the replaced profile or the "
    "--command-config file is read-only].",
)
@click.option("--use", is_flag=True, help="Also make it the current profile.")
@click.option("--replace", is_flag=True, help="Overwrite an existing profile with this name.")
@local
def create(
    name: str, schema_registry: str | None, read_only: bool | None, use: bool, replace: bool, **flags: Any
) -> None:
    """Create a profile. The --command-config file and the password are copied into it.

    The cluster is not contacted. To test the connection, run `kbroker doctor --profile NAME`.

    \b
    Examples:
      kbroker profile create local -b localhost:9092 --use
      kbroker profile create prod --command-config prod.properties --read-only
    """
    from kbroker.cli.connecting.client_settings import load_properties
    from kbroker.cli.connecting.login_scope import with_registry
    from kbroker.cli.connecting.profile_text import with_flags

    store = Profiles()
    if os.path.lexists(store.file_of(name)) and not replace:
        raise Failure(f"the profile {name} already exists. Add --replace to overwrite it")
    options = with_flags(load_properties(flags["command_config"]), flags)
    if schema_registry is not None:
        options = with_registry(options, schema_registry, os.environ)
    stays_read_only = read_only is None and _refuses_changes(store.file_of(name))
    if read_only or stays_read_only:
        options[READ_ONLY] = "true"
    elif read_only is False:
        options.pop(READ_ONLY, None)
    file = store.save(name, _checked(options, flags["command_config"] or store.file_of(name)))
    click.echo(printable(f"created profile {name} in {file}"))
    if stays_read_only:
        click.echo(
            f"profile {name} stays read-only. To allow changes, repeat the command with --no-read-only",
            err=True,
        )
    if use:
        _use(store, name)
    elif store.current() != name:
        click.echo(
            f"use it with --profile {name}, or make it the default with `kbroker profile use {name}`",
            err=True,
        )


def _refuses_changes(file: Path) -> bool:
    """Tell whether a profile exists and is read-only. An invalid file counts too, because it may have been read-only."""
    from kbroker.cli.connecting.client_settings import is_read_only, load_properties

    try:
        return os.path.lexists(file) and is_read_only(load_properties(file), file)
    except ClientError:
        return True


def _checked(options: dict[str, str], file: Path) -> dict[str, str]:
    """Validate a new profile's options. Return them with any missing password added from the environment or a prompt."""
    from kbroker.cli.connecting.client_settings import build_settings
    from kbroker.cli.connecting.indirect_options import Unresolved
    from kbroker.cli.connecting.profile_text import with_login
    from kbroker.client.schemas.settings import registry_settings

    def ask_for(target: str, user: str) -> str:
        question = f"Password for {user} (leave empty to be asked each time)"
        return ask_password(question, default="", show_default=False) if sys.stdin.isatty() else ""

    lacks_password = "sasl.username" in options and not options.keys() & {"sasl.password", "sasl.jaas.config"}
    try:
        settings = build_settings(
            bootstrap=None,
            properties=options,
            tls=False,
            ca=None,
            cert=None,
            key=None,
            file=file,
            ask_password=ask_for,
        )
        settings.context()
        if not settings.registry_fault:
            registry_settings(settings, None, by=REGISTRY_URL)
    # Only warn, because the secret may exist only in the environment in which the profile will be used.
    except Unresolved as error:
        click.echo(printable(f"warning: {error}"), err=True)
        return options
    except ClientError as error:
        if not (lacks_password and error.cause is Cause.CREDENTIALS_MISSING and options["sasl.username"]):
            raise
        click.echo(
            "no password is stored. Subcommands will prompt for it, or read $KBROKER_PASSWORD", err=True
        )
        return options
    login = settings.sasl
    if login is not None and login.password and lacks_password:
        return with_login(options, login.mechanism, login.user, login.password)
    return options


@profile.command("list")
@output_option
@local
@prints(PROFILES)
def list_(output: str) -> None:
    """List the profiles.

    \b
    Examples:
      kbroker profile list
    """
    store = Profiles()
    current = store.in_effect()
    rows = [
        {"profile": name, "current": name == current} | _summary(store.file_of(name))
        for name in store.names()
    ]
    show(PROFILES, rows, as_json=output == "json")


def _summary(file: Path) -> dict[str, Any]:
    from kbroker.cli.connecting.client_settings import (
        BOOTSTRAP,
        LIBRDKAFKA_BOOTSTRAP,
        is_read_only,
        load_properties,
    )
    from kbroker.cli.connecting.profile_text import without_secrets

    try:
        options = load_properties(file, "the profile")
        read_only = is_read_only(options, file)
    except ClientError as error:  # only warn, so that the other profiles are still listed
        click.echo(printable(f"warning: {error}"), err=True)
        return dict.fromkeys(("bootstrap_servers", "schema_registry", "read_only"))
    return {
        "bootstrap_servers": options.get(BOOTSTRAP, options.get(LIBRDKAFKA_BOOTSTRAP)),
        "schema_registry": without_secrets(options).get(REGISTRY_URL),
        "read_only": read_only,
    }


@profile.command()
@name_argument
@local
def use(name: str) -> None:
    """Make a profile the current one, in all shells.

    \b
    Examples:
      kbroker profile use staging
    """
    _use(Profiles(), name)


def _use(store: Profiles, name: str) -> None:
    store.set_current(name)
    click.echo(f"the current profile is {name}")
    if os.environ.get("KBROKER_BOOTSTRAP"):
        click.echo(
            "warning: KBROKER_BOOTSTRAP overrides the current profile in this shell. Unset that variable",
            err=True,
        )
    if store.in_effect() != name:
        click.echo(
            f"warning: {profiles.VARIABLE} overrides the current profile in this shell. Unset that variable",
            err=True,
        )


@profile.command()
@local
def clear() -> None:
    """Unset the current profile, so that subcommands connect to localhost:9092 again.

    \b
    Examples:
      kbroker profile clear
    """
    Profiles().set_current(None)
    click.echo("there is no current profile")


@profile.command("print")
@click.argument("name", required=False, shell_complete=complete_profiles)
@output_option
@local
def print_(name: str | None, output: str) -> None:
    """Print the file and the options of a profile, or of the current one. Secrets are hidden.

    \b
    Examples:
      kbroker profile print prod
    """
    from kbroker.cli.connecting.client_settings import load_properties
    from kbroker.cli.connecting.profile_text import without_secrets

    store = Profiles()
    if name is None and (name := store.in_effect()) is None:
        raise Failure("there is no current profile. Specify a profile from `kbroker profile list`")
    file = store.existing(name)
    options = without_secrets(load_properties(file, "the profile"))
    if output == "json":
        print_json({"profile": name, "file": str(file), "properties": options})
    else:
        for line in (f"# {file}", *(f"{key}={value}" for key, value in options.items())):
            click.echo(printable(line))


@profile.command()
@name_argument
@yes_option
@local
def delete(name: str, yes: bool) -> None:
    """Delete a profile with its stored password. The cluster is not changed.

    \b
    Examples:
      kbroker profile delete staging
    """
    store = Profiles()
    file = store.existing(name)
    confirm(f"profile {name}", f"delete {file}?", Question.ON_TERMINAL, yes=yes)
    was_current = store.current() == name
    store.delete(name)
    click.echo(f"deleted profile {name}")
    if was_current:
        click.echo("there is no current profile now, so subcommands connect to localhost:9092", err=True)

"""`kbroker user ...`: create, list and delete SCRAM users, and change their passwords."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

import click

from kbroker.cli import GivenPath
from kbroker.cli.common import (
    Failure,
    Session,
    ask_password,
    awaiting_input,
    refuse_dashes,
    remote,
    yes_option,
)
from kbroker.cli.terminal.help_layout import Group
from kbroker.cli.terminal.output import (
    NUMBER,
    Column,
    Table,
    printable,
    prints,
)

if TYPE_CHECKING:
    from kbroker.cli.setup.user_files import UserFiles
    from kbroker.client.cluster import Cluster

MECHANISMS = ("SCRAM-SHA-256", "SCRAM-SHA-512")
ITERATIONS = click.IntRange(4096, 16384)

USERS = Table(
    "One row for each user and mechanism.",
    Column("user", "user", "The user's name."),
    Column("mechanism", "mechanism", "`SCRAM-SHA-256` or `SCRAM-SHA-512`."),
    Column("iterations", "iterations", "The iteration count of the password's hash.", NUMBER),
)

name_argument = click.argument("name", callback=refuse_dashes)


# There is no flag for the password itself, because other users of the machine can read command lines.
password_option = click.option(
    "--password-file",
    type=click.File("rb"),
    metavar="FILE",
    help="Read the user's new password from this file [default: ask on a terminal, else read stdin].",
)


def _new_password(session: Session, name: str, file: BinaryIO | None) -> str:
    from kbroker.client.sasl import PASSWORD_BYTES_MAX

    session.settings.changes.require_writable()
    if file is not None or not sys.stdin.isatty():
        with awaiting_input():
            return _password_in((file or sys.stdin.buffer).read(PASSWORD_BYTES_MAX + 1))
    typed = ask_password(f"{session.target}: new password of {name}", confirmation_prompt=True)
    return _password_in(typed.encode("utf-8", "surrogateescape"))


def _password_in(data: bytes) -> str:
    from kbroker.client.admin.users import new_password_in

    try:
        return new_password_in(data)
    except ValueError as error:
        fix = "" if ":" in str(error) else ". Pass the password on stdin, or with --password-file FILE"
        raise Failure(f"{error}{fix}") from None


@click.group(cls=Group)
def user() -> None:
    """Create, list and delete SCRAM users, and change their passwords."""


@user.command()
@name_argument
@click.option(
    "--mechanism",
    type=click.Choice(MECHANISMS, case_sensitive=False),
    help="Create a credential only for this mechanism [default: both].",
)
@click.option(
    "--iterations", type=ITERATIONS, default=ITERATIONS.min, show_default=True, help="SCRAM iteration count."
)
@click.option("--if-not-exists", is_flag=True, help="Succeed without a change if the user already exists.")
@click.option(
    "--client-files",
    "folder",
    type=GivenPath(path_type=Path, file_okay=False),
    metavar="DIR",
    help="Write the user's settings for kcat, Java and Python into DIR, readable only by you.",
)
@password_option
@remote
async def create(
    session: Session,
    name: str,
    password_file: BinaryIO | None,
    mechanism: str | None,
    iterations: int,
    if_not_exists: bool,
    folder: Path | None,
) -> None:
    """Create a SASL/SCRAM user.

    \b
    Examples:
      kbroker user create ann
      kbroker user create billing --password-file billing.password --client-files billing
    """
    from kbroker.client.admin import users
    from kbroker.config.client_files import PURPOSES

    shown, password = printable(name), _new_password(session, name, password_file)
    files = (
        _client_files(session, folder, name=name, password=password, mechanism=mechanism) if folder else None
    )
    async with session.cluster() as cluster:
        has_one_address = files is not None and len(session.settings.bootstrap) == 1
        unlisted_brokers = len((await cluster.metadata([])).brokers) - 1 if has_one_address else 0
        is_new = not await users.describe_users(cluster, name)
        if is_new:
            for each in [mechanism] if mechanism else MECHANISMS:
                await users.set_password(cluster, name, each, password, iterations)
        elif not if_not_exists:
            raise Failure(
                f"the user {shown} already exists. {_existing_user_fix(session, name, folder, mechanism)}"
            )
    if is_new and name.startswith("User:"):
        _warn_of_principal_as_name(session, name)
    outcome = f"created user {shown}" if is_new else f"user {shown} exists already"
    if files is None:
        return session.done(outcome, {"user": name, "created": is_new})
    paths = await _write_client_files(session, name, files, outcome, is_new_user=is_new)
    if unlisted_brokers > 0:
        click.echo(
            "warning: The client files list only one bootstrap server, but the cluster has several brokers. "
            "Unless that address is a load balancer or resolves to several brokers, add more addresses to the files, "
            "so that clients can start while one broker is down.",
            err=True,
        )
    session.done(
        [
            outcome,
            f"Wrote these client configuration files to {folder}:",
            *(f"  {file:<22}{purpose}" for file, purpose in PURPOSES.items()),
        ],
        {"user": name, "created": is_new, "files": [str(path) for path in paths]},
    )


def _existing_user_fix(session: Session, name: str, folder: Path | None, mechanism: str | None) -> str:
    """Return the advice for a `user create` that failed because the user exists.

    With `folder` (--client-files), no password change is suggested, because it would lock out the user's clients.
    """
    if folder is not None:
        options = ["--client-files", str(folder), "--if-not-exists"]
        options += ["--mechanism", mechanism] if mechanism else []
        writing = session.commands.line("user create", name, options=options)
        return f"To write the client files, run `{writing}` and enter the user's current password"
    # DescribeUserScramCredentials does not say whether a user is defined in the broker's users file, so the advice covers
    # both cases.
    return (
        "If the user is defined in the broker's users file, as the first administrator is, change the password in "
        f"that file. Otherwise, use `{session.commands.line('user password', name)}`"
    )


def _warn_of_principal_as_name(session: Session, name: str) -> None:
    warning = (
        f"warning: The user name starts with 'User:', so its principal is User:{name}, and ACLs for {name} do not "
        f"apply to it. If you did not intend this, run `{session.commands.line('user delete', name)}` and create "
        "the user without the prefix."
    )
    click.echo(printable(warning), err=True)


def _client_files(
    session: Session, folder: Path, *, name: str, password: str, mechanism: str | None
) -> UserFiles:
    """Prepare the client files. The mechanism defaults to the administrator's, which the listener is known to offer."""
    from kbroker.cli.setup.user_files import UserFiles
    from kbroker.config.client_files import Login

    own = session.settings.sasl
    default = own.mechanism if own and own.mechanism in MECHANISMS else MECHANISMS[-1]
    return UserFiles(folder, session.settings, Login(mechanism or default, name, password))


async def _write_client_files(
    session: Session, name: str, files: UserFiles, outcome: str, *, is_new_user: bool
) -> list[Path]:
    """Test the user's login, and then write the client files.

    `outcome` says what has happened to the user so far. Error messages begin with it, because the user still exists after
    a failure.
    """
    from kbroker.client.errors import Cause, ClientError

    again = "Fix the problem, then run the command again"
    if is_new_user:  # for an existing user, --if-not-exists was already passed
        again += ", using --if-not-exists"
    try:
        await files.check_login(is_new_user=is_new_user)
        return files.write()
    except ClientError as error:
        why = printable(str(error))
        # The new user has no credential for another mechanism, so the user must be created again.
        if is_new_user and error.cause is Cause.MECHANISM_NOT_OFFERED:
            again = "Delete the user, and create it again with a mechanism that the broker offers"
        elif not is_new_user and error.cause is Cause.PASSWORD_REFUSED:
            again = (
                "Enter the user's current password. If it is lost, first set a new password with "
                f"`{session.commands.line('user password', name)}`"
            )
        raise Failure(
            f"{outcome}, but no files were written, because logging in as the user failed: {why}. {again}"
        ) from None
    except Failure as failure:
        raise Failure(f"{outcome}, but {failure.message}. {again}") from None


@user.command("password")
@name_argument
@click.option("--iterations", type=ITERATIONS, help="SCRAM iteration count [default: unchanged].")
@password_option
@remote
async def change_password(
    session: Session, name: str, password_file: BinaryIO | None, iterations: int | None
) -> None:
    """Change a user's password, for all its SCRAM mechanisms.

    \b
    Examples:
      kbroker user password ann
    """
    from kbroker.client.admin import users

    password = _new_password(session, name, password_file)
    async with session.cluster() as cluster:
        for mechanism, before in (await _credentials(cluster, name)).items():
            await users.set_password(cluster, name, mechanism, password, iterations or before)
    session.done(f"changed the password of {printable(name)}", {"user": name, "changed": True})


@user.command("list")
@remote
@prints(USERS)
async def list_(session: Session) -> None:
    """List SCRAM users with their mechanisms.

    \b
    Examples:
      kbroker user list
    """
    from kbroker.client.admin import users

    async with session.cluster() as cluster:
        found = await users.describe_users(cluster)
    rows = [
        {"user": name, "mechanism": mechanism, "iterations": iterations}
        for name, credentials in found.items()
        for mechanism, iterations in credentials.items()
    ]
    session.show(USERS, rows)


@user.command()
@click.argument("names", metavar="NAME...", nargs=-1, required=True, callback=refuse_dashes)
@yes_option
@remote
async def delete(session: Session, names: tuple[str, ...]) -> None:
    """Delete SCRAM users.

    Their ACLs remain. The brokers close their open connections after ten seconds.

    \b
    Examples:
      kbroker user delete ann
    """
    from kbroker.client.admin import users
    from kbroker.client.tasks import each_result

    async def delete_user(name: str) -> None:
        for mechanism in found[name]:
            await users.delete_credential(cluster, name, mechanism)

    async with session.cluster() as cluster:
        lookups = each_result(lambda name: _credentials(cluster, name), names)
        found = {name: credentials async for name, credentials in lookups}
        session.confirm(f"delete the user{'s' * (len(found) != 1)} {', '.join(found)}?")
        deleted = []
        try:
            async for name, _ in each_result(delete_user, list(found)):
                deleted.append(name)
        finally:
            if deleted:
                rows = [{"user": name, "deleted": True} for name in deleted]
                session.done(f"deleted {printable(', '.join(deleted))}", rows)


async def _credentials(cluster: Cluster, name: str) -> dict[str, int]:
    from kbroker.client.admin import users

    found = await users.describe_users(cluster, name)
    if name not in found:
        listing = cluster.commands.line("user list")
        raise Failure(f"there is no user {name!r}. Run `{listing}` to see all users")
    return found[name]

"""The shared options, startup, confirmation prompts and exit codes of the subcommands that connect to a cluster.

A subcommand is a coroutine that gets a `Session`. `remote` adds the connection options, and runs it in stages:

1. The options, environment variables, files and profiles become `ClientSettings`. If one source of the address
   overrides another, a notice on stderr says so.
2. The coroutine runs. It may call `session.confirm`, whose prompt includes the cluster's address.
3. If the coroutine changed something, a last line on stderr identifies the cluster. That line is not on stdout, because
   scripts parse stdout.

A failure prints a message on stderr and exits with status 1. Ctrl-C exits with 130 and a closed pipe with 141, as if
the signal had killed the process, and neither prints a message. The client is imported only when a subcommand runs.
"""

from __future__ import annotations

import errno
import functools
import os
import sys
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

import click

from kbroker.cli import GivenPath
from kbroker.cli.terminal.help_layout import ConnectionOption
from kbroker.cli.terminal.output import Row, Table, on_terminal, print_json, printable, printable_lines, show
from kbroker.cli.terminal.questions import Action, Question, action_for

if TYPE_CHECKING:
    from kbroker.cli.connecting.client_settings import AskPassword
    from kbroker.client.cluster import Cluster
    from kbroker.client.settings import ClientSettings

F = TypeVar("F", bound=Callable[..., Any])

INTERRUPTED = 130  # 128 + SIGINT
PIPE_CLOSED = 141  # 128 + SIGPIPE
TERMINATED = 143  # 128 + SIGTERM

# After a signal, an `interruptible` subcommand waits at most this long for its threads, which may be blocked in a DNS
# lookup or a token request.
CLEANUP_SECONDS_MAX = 2.0

# The errors that mean that stdout is on a full or failing disk. They cannot come from input files or sockets, because
# those errors are converted to other messages earlier.
UNWRITABLE = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO})


class Failure(click.ClickException):
    """A subcommand's failure, which is printed on stderr and exits with status 1."""

    exit_code = 1

    def format_message(self) -> str:
        """Return the message with its control characters escaped, except for newlines and tabs.

        If the message includes a name that may contain a newline, pass it through `printable` before raising the error.
        """
        return printable_lines(self.message)


class Session:
    """One run of a subcommand, with its connection settings, confirmation prompts and output format."""

    def __init__(self, settings: ClientSettings, output: str, *, yes: bool = False) -> None:
        self.settings = settings
        self.commands = settings.commands
        self.json = output == "json"
        self.yes = yes
        self._clusters: list[Cluster] = []
        # The description of the cluster in confirmation prompts and result notices. A subcommand that uses a schema
        # registry puts the registry here.
        self.target = settings.target

    def cluster(self, *, follows_restore: bool = False) -> Cluster:
        """Return a new client for the cluster, to be used with `async with`.

        With `follows_restore`, the client also accepts a cluster that was restored from a backup of the original one.
        """
        from kbroker.client.cluster import Cluster
        from kbroker.client.identity import NamedCluster, Successor

        settings = self.settings
        named = NamedCluster(settings.bootstrap, Successor.RESTORED if follows_restore else Successor.NONE)
        cluster = Cluster(
            settings.bootstrap,
            settings.context(),
            sasl=settings.sasl,
            client_id=settings.client_id,
            changes=settings.changes,
            named=named,
            commands=settings.commands,
        )
        self._clusters.append(cluster)
        return cluster

    def refuse_foreign_brokers(self) -> None:
        """Fail if a broker was skipped because its advertised address leads to another cluster. A retry would not help."""
        from kbroker.client.errors import OtherCluster

        for cluster in self._clusters:
            for node, error in sorted(cluster.silent.items()):
                if isinstance(error, OtherCluster):
                    raise Failure(
                        f"broker {node} was not found at its advertised address. Correct its advertised.listeners"
                    )

    def also_names(self, target: str) -> None:
        """Mention `target`, such as a schema registry, next to the cluster in confirmation prompts and result notices."""
        self.target = f"{self.target} and {target}"

    @property
    def will_ask(self) -> bool:
        """Whether `confirm` will prompt the user when it is called with its default `kind`."""
        return action_for(Question.ON_TERMINAL, yes=self.yes) is Action.ASK

    def confirm(self, question: str, kind: Question = Question.ON_TERMINAL) -> None:
        """Ask for confirmation if `kind` requires it, and abort the subcommand if the change is not confirmed.

        A command that calls this method must have `yes_option`.
        """
        self.settings.changes.require_writable()
        overridden = self.settings.overridden if self.target.startswith(self.settings.target) else ""
        target = f"{self.target} (-b overrides {overridden})" if overridden else self.target
        confirm(target, question, kind, yes=self.yes)

    def document(self, value: Any) -> None:
        """Print `value` as a JSON document on stdout."""
        print_json(value)

    def show(self, table: Table, rows: Iterable[Row], *, beside: Row | None = None) -> None:
        """Print rows for a terminal, for a pipe or as JSON. `beside` has extra top-level fields for the JSON document."""
        show(table, rows, as_json=self.json, beside=beside)

    @property
    def is_for_people(self) -> bool:
        """Whether the output is text on a terminal."""
        return not self.json and on_terminal()

    def done(self, lines: str | list[str], value: Any) -> None:
        """Print the result: `value` as JSON with `-o json`, and otherwise `lines` with their control characters escaped."""
        if self.json:
            self.document(value)
        else:
            click.echo("\n".join(map(printable, [lines] if isinstance(lines, str) else lines)))


def name_silent_brokers(cluster: Cluster) -> None:
    """Report on stderr each broker that is missing from the result, with the reason."""
    from kbroker.cli.advice.fixes import say

    for node, error in sorted(cluster.silent.items()):
        click.echo(printable(f"broker {node} is skipped: {say(error)}"), err=True)


def _connection_option(*names: str, **settings: Any) -> Callable[[Any], Any]:
    return click.option(*names, cls=ConnectionOption, is_eager=True, **settings)


def _file_option(flag: str, help: str) -> Callable[[Any], Any]:
    return _connection_option(flag, metavar="FILE", type=GivenPath(path_type=Path, dir_okay=False), help=help)


def complete_profiles(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    """Return the profile names that start with `incomplete`."""
    from kbroker.cli.connecting.profiles import Profiles
    from kbroker.client.errors import ClientError

    with suppress(ClientError):
        return [name for name in Profiles().names() if name.startswith(incomplete)]
    return []


_LOGIN = (
    _file_option(
        "--command-config",
        "Client properties, as for Kafka's tools: bootstrap.servers, security.protocol, sasl.*, ssl.*.",
    ),
    _connection_option("--tls", is_flag=True, help="Connect with TLS."),
    _file_option("--ca", "The CA certificates to trust, in PEM [default: the system's]. Implies --tls."),
    _file_option("--cert", "The client certificate for mTLS, with its chain, in PEM. Implies --tls."),
    _file_option("--key", "The client certificate's private key, in PEM [default: in the --cert file]."),
    _connection_option(
        "--sasl-user",
        metavar="NAME",
        help="The SASL username. The password comes from $KBROKER_PASSWORD, the file in $KBROKER_PASSWORD_FILE, "
        "or a prompt.",
    ),
    _connection_option(
        "--sasl-mechanism",
        metavar="NAME",
        help="PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER [default: SCRAM-SHA-512].",
    ),
)
output_option = click.option(
    "-o",
    "--output",
    type=click.Choice(["text", "json"], case_sensitive=False),
    default="text",
    help="Output format: `text` (tables, tab-separated when piped) or `json` (one document, or one line per "
    "record).",
)
_CONNECTION = (
    _connection_option(
        "-b",
        "--bootstrap-server",
        "bootstrap",
        metavar="HOST:PORT",
        envvar="KBROKER_BOOTSTRAP",
        help="The bootstrap servers, separated by commas [default: the current profile, otherwise "
        "localhost:9092; env: KBROKER_BOOTSTRAP].",
    ),
    _connection_option(
        "--profile",
        metavar="NAME",
        shell_complete=complete_profiles,
        help="Connect with this profile, in place of all other connection options [env: KBROKER_PROFILE].",
    ),
    *_LOGIN,
    output_option,
)
# The --yes option, for a subcommand that calls `confirm`. `remote` passes its value to the `Session`.
yes_option = click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
CANNOT_ASK = "this command cannot ask for confirmation while its input or output is redirected"
# The maximum length of a string in the Kafka protocol.
TEXT_BYTES_MAX = 32_767
# The arguments that may contain arbitrary bytes, and therefore skip `check_text`.
NOT_CHECKED = ("key_separator", "form", "files", "record_key")
CONNECTION_OPTIONS = (
    "bootstrap",
    "profile",
    "command_config",
    "tls",
    "ca",
    "cert",
    "key",
    "sasl_user",
    "sasl_mechanism",
)

# The typographic dashes that word processors and web pages substitute for ASCII hyphens.
_DASHES = tuple("\u2010\u2011\u2012\u2013\u2014\u2015\u2212")


def refuse_dashes(ctx: click.Context, param: click.Parameter, value: Any) -> Any:
    """Reject a name argument that starts with a typographic dash, and otherwise return `value`.

    An option that was pasted with such a dash would be parsed as a name, and would silently have no effect.
    """
    for name in value if isinstance(value, tuple) else (value,):
        if name is not None and name.startswith(_DASHES):
            words = f"{name!r} begins with a typographic dash. Retype the option with - or --"
            raise click.UsageError(words, ctx)
    return value


def remote(subcommand: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Turn a coroutine `subcommand(session, ...)` into a click command function that has the connection options."""

    @functools.wraps(subcommand)
    def command(output: str, **given: Any) -> None:
        connection = {name: given.pop(name) for name in CONNECTION_OPTIONS}
        check_text([value for name, value in given.items() if name not in NOT_CHECKED])
        source = click.get_current_context().get_parameter_source("bootstrap")
        connection["by_variable"] = source is click.core.ParameterSource.ENVIRONMENT
        yes = given.pop("yes", False)
        run(functools.partial(subcommand, **given), connection, output, yes=yes)

    for option in reversed(_CONNECTION):
        command = option(command)
    return command


def local(command: Callable[..., None]) -> Callable[..., None]:
    """Give a command that does not connect to a cluster the same error messages and exit codes as `remote` commands."""

    @functools.wraps(command)
    def guarded(**given: Any) -> None:
        from kbroker.cli.advice.fixes import say
        from kbroker.client.errors import ClientError

        check_text(list(given.values()))
        with stdout_written():
            try:
                command(**given)
            except ClientError as error:
                raise Failure(printable(say(error))) from None

    return guarded


def login_options(command: F) -> F:
    """Add the options for TLS and SASL to a command that finds its brokers' addresses by itself."""
    for option in reversed(_LOGIN):
        command = option(command)
    return command


def login_of(given: dict[str, Any]) -> ClientSettings:
    """Return the TLS and SASL settings from `login_options`, with a dummy bootstrap address.

    Raises ClientError if the options are invalid.
    """
    return client_settings_of(
        given | {"bootstrap": "unused.invalid"}, ask=lambda _, user: ask_password(f"Password for {user}")
    )


def check_text(given: Any) -> None:
    """Reject argument strings that a Kafka request cannot carry, because they are not valid UTF-8 or are too long."""
    if isinstance(given, Mapping):
        given = [*given, *given.values()]
    if isinstance(given, list | tuple):
        for each in given:
            check_text(each)
    if not isinstance(given, str):
        return
    data = os.fsencode(given)
    try:
        data.decode()
    except UnicodeDecodeError:
        words = data.decode("utf-8", "replace")
        raise click.UsageError(
            f"{words!r} is not in UTF-8. Is this terminal set to another encoding?"
        ) from None
    if not given.isascii() and sys.getfilesystemencoding() == "ascii":
        raise click.UsageError(
            f"{data.decode()!a} cannot be represented in this ASCII-only locale. Set PYTHONUTF8=1"
        )
    if len(data) > TEXT_BYTES_MAX:
        raise click.UsageError(f"'{given[:20]}...' is longer than {TEXT_BYTES_MAX:,} bytes, Kafka's limit")


def confirm(target: str, question: str, kind: Question, *, yes: bool) -> None:
    """Ask for confirmation if the rules in `questions.py` require it, and abort if the change is not confirmed.

    `target` names what is changed, such as the cluster. `question` must begin with a verb, and say what will be lost.
    With --yes, the question is still printed, so that it appears in the script's log.
    """
    action = action_for(kind, yes=yes)
    if action is Action.REFUSE:
        raise Failure(
            printable(
                f"nothing was changed in {target}: {CANNOT_ASK}. Pass --yes to {question.removesuffix('?')}"
            )
        )
    if action is Action.ASK and not agrees(f"{target}: {question}"):
        raise click.Abort
    if yes:
        click.echo(printable(f"confirmed by --yes: {question.removesuffix('?')}"), err=True)


def agrees(question: str) -> bool:
    """Ask on stderr, and tell whether the answer is yes."""
    with awaiting_input():
        click.echo(f"{printable(question)} [y/N]: ", nl=False, err=True)
        _wait_for_a_typed_line()
        return sys.stdin.readline().strip().lower() in ("y", "yes")


def _wait_for_a_typed_line() -> None:
    """Poll the terminal for input, because a signal that arrives just before a blocking read would not interrupt it."""
    from select import select

    with suppress(OSError, ValueError):  # an embedding program's stdin may have no descriptor
        while os.isatty(sys.stdin.fileno()) and not select([sys.stdin], [], [], 0.2)[0]:
            pass


def ask_password(question: str, **options: Any) -> str:
    """Ask on stderr for a password, which is not echoed. `options` are those of click.prompt."""
    with awaiting_input():
        return str(click.prompt(printable(question), hide_input=True, err=True, **options))


@contextmanager
def awaiting_input() -> Iterator[None]:
    """Make Ctrl-C and SIGTERM exit during a blocking read.

    The event loop's signal handlers are not enough, because they only cancel a task, and the read blocks the loop.
    """
    import signal

    def end(number: int, _: object) -> None:
        # Bypass the buffer of sys.stderr, because the signal may have interrupted a write to that buffer.
        os.write(sys.stderr.fileno(), b"\n")
        leave(INTERRUPTED if number == signal.SIGINT else TERMINATED)

    handlers = {}
    with suppress(ValueError):  # only the main thread can install signal handlers
        handlers = {number: signal.signal(number, end) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


def interruptible(
    subcommand: Callable[..., Coroutine[Any, Any, None]],
) -> Callable[..., Coroutine[Any, Any, None]]:
    """Let Ctrl-C and SIGTERM cancel a subcommand even while it computes or blocks on a file, not only at an await.

    CancelledError can be raised at any line, so the subcommand must not need to clean up anything in the cluster.
    """

    @functools.wraps(subcommand)
    async def guarded(*arguments: Any, **options: Any) -> None:
        import asyncio
        import signal
        import threading

        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        received: list[int] = []
        context, threads = click.get_current_context(), threading.enumerate()
        assert task is not None

        def end(number: int, _: object) -> None:
            if not received:
                _exit_after(CLEANUP_SECONDS_MAX, 128 + number, context, threads)
            received.append(number)
            task.cancel()
            if asyncio.current_task(loop) is task:
                raise asyncio.CancelledError
            loop.call_soon_threadsafe(lambda: None)  # wake the loop, which may be blocked in select

        handlers = {}
        with suppress(ValueError):  # only the main thread can install signal handlers
            for number in (signal.SIGINT, signal.SIGTERM):
                # Leave an ignored signal ignored. Shells ignore SIGINT for the background jobs of a script.
                if signal.getsignal(number) is not signal.SIG_IGN:
                    handlers[number] = signal.signal(number, end)
        try:
            await subcommand(*arguments, **options)
        except asyncio.CancelledError:
            if signal.SIGINT in received:
                leave(INTERRUPTED)
            raise
        finally:
            for number, handler in handlers.items():
                signal.signal(number, handler)

    return guarded


def _exit_after(seconds: float, code: int, context: click.Context, earlier_threads: Iterable[object]) -> None:
    """Exit with `code` after `seconds`, unless the command and the threads that it started have finished by then.

    Without this timer, the interpreter would wait for a blocked thread at exit.
    """
    import signal
    import threading

    def cancel() -> None:
        if not set(threading.enumerate()).difference(earlier_threads):
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, before)

    before = signal.signal(signal.SIGALRM, lambda *_: os._exit(code))
    context.call_on_close(cancel)
    signal.setitimer(signal.ITIMER_REAL, seconds)


def run(
    subcommand: Callable[[Session], Coroutine[Any, Any, None]],
    connection: dict[str, Any],
    output: str,
    *,
    yes: bool = False,
    is_kafka_tool: bool = False,
) -> None:
    """Run `subcommand` with a new `Session`, and convert its errors to messages and exit codes."""
    import asyncio

    from kbroker.cli.advice.proposals import note_invocation
    from kbroker.client.errors import ClientError
    from kbroker.errors import KafkaError

    settings = None
    with stdout_written():
        try:
            settings = client_settings_of(
                connection, ask=lambda target, user: ask_password(f"{target}: password for {user}")
            )
            for line in settings.notice.splitlines():
                click.echo(printable(line), err=True)
            note_invocation(settings)
            session = Session(settings, output, yes=yes)
            with _naming_target(session, is_kafka_tool=is_kafka_tool):
                asyncio.run(_run_until_sigterm(subcommand(session)))
                session.refuse_foreign_brokers()
        except asyncio.CancelledError:
            leave(TERMINATED)
        except (KafkaError, ClientError) as error:
            raise Failure(printable(_explained(error, connection, settings))) from None


def _explained(error: Exception, connection: dict[str, Any], settings: ClientSettings | None) -> str:
    """Return the error message with a suggested fix.

    If the connection failed for lack of TLS or SASL settings and a profile has them, the fix is to use that profile.
    """
    from kbroker.cli.advice.fixes import LACKS_SETTINGS, say
    from kbroker.cli.connecting.client_settings import has_backslash_in_password, secured_profile_for
    from kbroker.client.errors import Cause

    profile, cause = _profile_of(connection), getattr(error, "cause", None)
    is_untrusted = cause is Cause.BROKER_CERTIFICATE_UNTRUSTED
    lacks_profile = "profile" in connection and not profile and (is_untrusted or cause in LACKS_SETTINGS)
    if lacks_profile and settings is not None and (name := secured_profile_for(settings.bootstrap)):
        if is_untrusted:
            return (
                f"{error}. A profile has the settings for this address. Replace the connection options, such as -b "
                f"and --tls, with `--profile {name}`, or pass the CA's certificate with `--ca FILE`."
            )
        return f"{error}. A profile has the settings for this address. Connect with --profile {name}"
    message, file = say(error, profile=profile), connection.get("command_config")
    if cause is Cause.PASSWORD_REFUSED and file and has_backslash_in_password(Path(file)):
        return (
            f"{message}. Unlike kcat, kbroker reads a backslash in {file} as an escape character. If that file was "
            "written for kcat, use client.properties, or a copy in which each backslash is doubled."
        )
    return message


def _profile_of(connection: dict[str, Any]) -> str:
    """Return the name of the profile that the connection options select, or an empty string if there is none."""
    from kbroker.cli.connecting.profiles import choose
    from kbroker.client.errors import ClientError

    with suppress(ClientError):
        if "profile" in connection and (choice := choose(connection)) is not None:
            return choice.name
    return ""


@contextmanager
def _naming_target(session: Session, *, is_kafka_tool: bool) -> Iterator[None]:
    """After a change, print on stderr which cluster was changed.

    The line is also appended to the message of a `Failure`, because part of the change may have succeeded.
    """
    from kbroker.client.changes import Effect

    def line() -> str:
        # On a terminal, identify the cluster after any change. In a script, do so only after an admin change, and never
        # for the clones of Kafka's tools, whose output must match the originals.
        effect = session.settings.changes.strongest
        is_due = effect > Effect.READ if sys.stderr.isatty() else effect is Effect.ADMIN and not is_kafka_tool
        return printable(f"on {session.target}") if is_due else ""

    try:
        yield
    except Failure as failure:
        # The clones of Kafka's tools report a failure in a single line.
        if line() and not is_kafka_tool:
            raise Failure(f"{failure.message}\n{line()}") from None
        raise
    if line():
        click.echo(line(), err=True)


@contextmanager
def stdout_written() -> Iterator[None]:
    """Flush stdout after the block, and convert Ctrl-C, a closed pipe or a full disk to the matching exit status."""
    try:
        yield
        sys.stdout.flush()
    except KeyboardInterrupt:
        leave(INTERRUPTED)
    except BrokenPipeError:
        leave(PIPE_CLOSED)
    except OSError as error:
        if error.errno not in UNWRITABLE:
            raise
        discard_stdout()
        raise Failure(f"stdout cannot be written: {error.strerror}") from None


async def _run_until_sigterm(subcommand: Coroutine[Any, Any, None]) -> None:
    """Run `subcommand`. SIGTERM cancels it like Ctrl-C, so that it can leave its group or delete a temporary topic."""
    import asyncio
    import signal

    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None
    try:
        loop.add_signal_handler(signal.SIGTERM, task.cancel)
    except (RuntimeError, ValueError):
        pass  # only the main thread can install signal handlers
    await subcommand


def client_settings_of(connection: dict[str, Any], *, ask: AskPassword | None = None) -> ClientSettings:
    """Build the ClientSettings (addresses, client id, TLS, SASL) from a subcommand's connection options.

    `ask` prompts for a missing password, but only if stderr is a terminal.
    """
    from kbroker.cli.connecting.client_settings import build_settings, load_properties, settings_of_profile
    from kbroker.cli.connecting.profiles import choose

    given, ask = dict(connection), ask if sys.stderr.isatty() else None
    if "profile" in given:  # `recover` and the clones of Kafka's tools do not support profiles
        if (choice := choose(given)) is not None:
            return settings_of_profile(choice, ask_password=ask)
        del given["profile"]
    file = given.pop("command_config")
    # A caller that has already read the file passes its properties, because a pipe can be read only once.
    if "properties" not in given:
        given["properties"] = load_properties(file)
    return build_settings(file=file, ask_password=ask, **given)


def leave(code: int) -> NoReturn:
    """Exit with `code` without printing anything, and discard any buffered output."""
    discard_stdout()
    raise click.exceptions.Exit(code)


def discard_stdout() -> None:
    """Redirect stdout to the null device, so that the interpreter's flush at exit cannot fail."""
    try:
        devnull = os.open(os.devnull, os.O_WRONLY)
        os.dup2(devnull, sys.stdout.fileno())
    except (OSError, ValueError):
        pass  # stdout has no file descriptor, for example in a test

"""`kbroker start`: builds the settings from the options, and runs one broker until a signal stops it."""

from __future__ import annotations

import gc
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, NoReturn

import click

from kbroker import __version__, is_compiled
from kbroker.cli import GivenPath

if TYPE_CHECKING:
    from kbroker.config import Settings


@click.command()
@click.option(
    "--port",
    type=click.IntRange(0, 65_535),
    help="Listen on this port of the loopback interface [default: 9092; 0: any free port].",
)
@click.option(
    "--data-dir",
    type=GivenPath(file_okay=False),
    metavar="DIR",
    help="The directory for the partition logs, equivalent to log.dirs [default: $XDG_DATA_HOME/kbroker].",
)
@click.option(
    "--config",
    type=GivenPath(dir_okay=False),
    metavar="FILE",
    help="Read broker configs from this server.properties file.",
)
@click.option(
    "--set",
    "assignments",
    multiple=True,
    metavar="NAME=VALUE",
    help="Set a broker config, overriding FILE. Repeatable.",
)
@click.option(
    "--seed",
    "seeds",
    multiple=True,
    metavar="HOST:PORT",
    help="Join the cluster of the broker at this address. Needs a unique id: --set node.id=N. Repeatable.",
)
@click.option(
    "--voters",
    metavar="N",
    help="The controller quorum of a new cluster, as ID@HOST:PORT,... With --seed, pass a number N to use "
    "the broker ids 0 to N-1.",
)
@click.option(
    "--restore",
    metavar="URL",
    help="Restore into an empty data directory from the backup at gs://, s3://, az:// or file://. Pass "
    "this option to every broker (docs/restore.md).",
)
@click.option(
    "--at",
    metavar="TIME",
    help="Use the newest complete restore point up to this time [default: the newest].",
)
@click.option(
    "--allow-partial",
    is_flag=True,
    help="Restore what is readable from a partial restore point or a damaged backup.",
)
@click.option(
    "--suspend-retention", is_flag=True, help="Disable time-based and size-based retention for this run."
)
@click.option(
    "--insecure",
    is_flag=True,
    help="Allow listening on non-loopback addresses without TLS and client authentication.",
)
@click.option(
    "--check",
    "only_checks",
    is_flag=True,
    help="Only validate the configs and the files that they refer to. Exit with status 1 if the broker "
    "would not start.",
)
def start(
    *,
    port: int | None,
    data_dir: str | None,
    config: str | None,
    assignments: tuple[str, ...],
    seeds: tuple[str, ...],
    voters: str | None,
    restore: str | None,
    at: str | None,
    allow_partial: bool,
    suspend_retention: bool,
    insecure: bool,
    only_checks: bool,
) -> None:
    """Start a broker and serve until SIGTERM or Ctrl-C.

    \b
    Examples:
      kbroker start
      kbroker start --config server.properties --set num.partitions=6
      kbroker start --config server.properties --check
    """
    # Disable garbage collection until the broker serves, because imports and recovery create little garbage.
    gc.disable()
    with failures_reported():
        log_lines(os.environ)
        overrides = [*assignments, *log_dir_of(data_dir, assignments), *cluster_of(seeds, voters)]
        overrides += restore_of(restore, at, allow_partial)
        if suspend_retention:
            overrides.append("kbroker.retention.suspended=true")
        settings = load(port=port, overrides=overrides, config=config)
        settings.check_exposure(insecure)
        _check_secured_data(settings)
        check_alone(settings)
        if only_checks:
            check(settings)
        else:
            from kbroker.cli.serving.predecessor import wait_for_predecessor

            wait_for_predecessor(settings)
            serve(settings, announce)


@contextmanager
def failures_reported(*, data_dir_option: str = "--data-dir") -> Iterator[None]:
    """Print the error and exit with status 1 if the broker cannot start or its disk fails."""
    from kbroker.errors import DiskFailed, StartError, StartOption

    try:
        yield
    except StartError as error:
        port_option = os.environ.get("KBROKER_PORT_OPTION", "--port")  # set by `make run`
        stop_with(error.text_with({StartOption.DATA_DIR: data_dir_option, StartOption.PORT: port_option}))
    except DiskFailed as error:
        click.echo(f"kbroker ended: {error}", err=True)
        raise SystemExit(1) from None


def log_lines(environment: Mapping[str, str]) -> None:
    """Send this process's log lines to stderr, as KBROKER_LOG and KBROKER_LOG_LEVEL say."""
    from kbroker.errors import StartError
    from kbroker.observe import logs

    chosen = {}
    for name, choices in (("KBROKER_LOG", ("text", "json")), ("KBROKER_LOG_LEVEL", tuple(logs.LEVELS))):
        text = environment.get(name)
        if text and text.lower() not in choices:
            raise StartError(f"{name}={text} is invalid. Choose one of {', '.join(choices)}")
        chosen[name] = text
    logs.to_stderr(style=chosen["KBROKER_LOG"] or "text", level=chosen["KBROKER_LOG_LEVEL"] or "info")


def log_dir_of(data_dir: str | None, assignments: Sequence[str]) -> list[str]:
    """Return --data-dir as a log.dirs override. Raises StartError if --set also specifies the data directory."""
    from kbroker.errors import StartError

    if data_dir is None:
        return []
    for assignment in assignments:
        name = assignment.partition("=")[0].strip()
        if name in ("log.dirs", "log.dir"):
            raise StartError(
                f"--data-dir {data_dir} and --set {assignment} both set the data directory. Remove one of them"
            )
    return [f"log.dirs={os.path.abspath(data_dir)}"]


def cluster_of(seeds: Sequence[str], voters: str | None) -> list[str]:
    """Return --seed and --voters as NAME=VALUE config overrides."""
    settings = [f"kbroker.cluster.seed={','.join(seeds)}"] if seeds else []
    if voters is not None:
        listed = any(sign in voters for sign in "@:,")
        settings.append(f"kbroker.cluster.{'voters' if listed else 'voter.count'}={voters}")
    return settings


def restore_of(url: str | None, at: str | None, allow_partial: bool) -> list[str]:
    """Return --restore, --at and --allow-partial as NAME=VALUE config overrides."""
    from kbroker.errors import StartError

    for flag, text in (("--restore", url), ("--at", at)):
        # Ignoring an empty value would start an empty cluster (--restore), or use the newest restore point (--at).
        if text is not None and not text.strip():
            raise StartError(f"{flag} is empty. Check for an unset shell variable")
    given = {"url": url, "at": at, "partial.enable": "true" if allow_partial else None}
    return [f"kbroker.restore.{name}={text}" for name, text in given.items() if text]


def serve(settings: Settings, on_ready: Callable[[str], None]) -> None:
    """Warn about questionable settings, and run the broker."""
    from kbroker.cli.serving.process import run

    # Resolve the advertised host name now, because the lookup can block and must not delay client requests.
    _ = settings.advertised_listeners
    warn(settings)
    log_if_uncompiled(settings)

    def ready(serving: str) -> None:
        warn_of_replication_factor(settings)
        on_ready(serving)

    run(settings, ready)


def check(settings: Settings) -> None:
    """Warn about questionable settings, and raise StartError for settings that would prevent startup."""
    from kbroker.cli.serving import process
    from kbroker.config.tiering import ENCRYPTION_FIX, encryption_option, ignored_encryption_text

    warn(settings)
    process.check(settings)
    warn_of_replication_factor(settings)
    if settings.kbroker_bucket_url and (option := encryption_option(settings.static)):
        why = f"{ignored_encryption_text(option)}, so a cluster that uses a bucket for the first time will not start"
        click.echo(f"warning: {why}: {ENCRYPTION_FIX}", err=True)
    if settings.ignored:
        click.echo(f"options without effect here: {', '.join(settings.ignored)}")
    click.echo(f"kbroker {__version__} accepts these options")


def load(*, port: int | None, overrides: list[str], config: str | None) -> Settings:
    """Load the settings from the `config` file and the `overrides`, which take precedence.

    `port` only changes the default listener. If `listeners` is set, `port` must match one of them.
    """
    from kbroker.config import Settings
    from kbroker.errors import StartError

    settings = Settings.load(config, overrides, environment=os.environ, host_name=host_name)
    if config is not None and os.path.isfile(config) and not os.path.getsize(config):
        from kbroker.observe import logs

        logs.get_logger("start").warning("the file of options is empty: defaults hold", file=config)
    if port is None:
        return settings
    if "listeners" not in settings.static:
        return Settings.load(
            config, [*overrides, f"listeners=PLAINTEXT://localhost:{port}"], environment=os.environ
        )
    if all(port != endpoint.port for endpoint in settings.listeners):
        raise StartError(
            f"--port {port} matches no listener in listeners={settings.static['listeners']}. Omit --port, "
            "or set the port in listeners"
        )
    return settings


def _check_secured_data(settings: Settings) -> None:
    """Refuse to serve the directory of a `dev --secure` cluster, or of one of its brokers, without ACLs."""
    from kbroker.children.secured_marker import is_secured
    from kbroker.errors import StartError

    folder = os.path.realpath(settings.log_dir)
    if os.path.basename(folder).startswith("broker-"):
        folder = os.path.dirname(folder)
    if not settings.authorizer_class_name and is_secured(folder):
        from kbroker.client.shell import shell_line

        command = shell_line(["kbroker", "dev", "--secure", "--data-dir", folder])
        raise StartError(f"{settings.log_dir} belongs to a secured cluster. Start it with `{command}`")


def host_name() -> str:
    """Return the host name to advertise for a listener that binds to all addresses and has no advertised host."""
    from kbroker.cli.serving.advertised import canonical_host_name

    return canonical_host_name()


def warn(settings: Settings) -> None:
    """Warn if advertised.listeners has a local port on which the broker does not listen."""
    if "advertised.listeners" in settings.static:
        from kbroker.cli.serving.advertised import check_ports

        check_ports(settings)


def warn_of_replication_factor(settings: Settings) -> None:
    """Warn if a single broker cannot provide the default replication factor.

    Call this after startup has succeeded. A cluster member that was started without --seed also looks like a single
    broker, and the warning would be wrong for it. Such a broker fails during startup.
    """
    from kbroker.observe import logs

    factor = settings.default_replication_factor
    if factor > 1 and settings.cluster is None:
        logs.get_logger("start").warning(
            "there is one broker: topics that ask for the default replication factor are refused",
            factor=factor,
            cure="default.replication.factor=1",
        )


def log_if_uncompiled(settings: Settings) -> None:
    """Recommend the compiled build if other machines can reach the broker. On a laptop, the build hardly matters."""
    from kbroker.config.listeners import is_loopback
    from kbroker.observe import logs

    if not is_compiled() and not all(is_loopback(endpoint.host) for endpoint in settings.listeners):
        logs.get_logger("start").info(
            "this build is not compiled, so it uses more CPU per request",
            cure="in production, install the compiled build (docs/installing.md#compiled-or-not)",
        )


def check_alone(settings: Settings) -> None:
    """Raise StartError, or warn, if the broker would run standalone although its configs describe a Kafka cluster.

    The container image has its own messages, in terms of environment variables.
    """
    from kbroker.config.kafka_cluster import other_nodes, proposed_voters
    from kbroker.errors import StartError
    from kbroker.observe import logs
    from kbroker.storage.identity import META_FILE

    if settings.cluster is not None or (others := other_nodes(settings.static)) is None:
        return
    own = next(at for at in settings.advertised_listeners if at.listener == settings.inter_broker_listener)
    fix = (
        f"start each broker on a new data directory with --voters {proposed_voters(settings.static, own)} (the "
        f"brokers' ids and {own.listener} listener addresses). For a single broker, remove {others.option}"
    )
    if others.prevents_start(has_data=os.path.exists(f"{settings.log_dir}/{META_FILE}")):
        raise StartError(f"{others.why}. Without --voters, this broker would run alone. For a cluster, {fix}")
    logs.get_logger("start").warning("this broker runs alone", why=others.why, cure=f"for a cluster, {fix}")


def announce(serving: str) -> None:
    """Print the line on stdout that announces that the broker is ready."""
    from kbroker.cli.serving.process import process_age

    build = " (compiled)" if is_compiled() else ""  # as in --version
    try:
        click.echo(f"kbroker {__version__}{build} serving on {serving}, ready in {process_age():.2f} s")
    except OSError:
        return  # keep serving even if stdout cannot be written


def stop_with(sentence: str) -> NoReturn:
    """Print a startup error on stderr and exit with status 1. The message may have one line for each problem."""
    from kbroker.cli.terminal.error_layout import for_stderr
    from kbroker.cli.terminal.output import printable

    lines = f"kbroker cannot start: {sentence}".split("\n")
    click.echo(for_stderr("\n".join(map(printable, lines))), err=True)
    raise SystemExit(1)

"""The container's main process. It loads the settings, runs the broker, and prints Kafka's usual startup lines."""

from __future__ import annotations

import os
import signal
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from kbroker.cli import start
from kbroker.cli.container.mounts import Mount, parse_mounts
from kbroker.cli.container.options import options_of, server_arguments, variables_of
from kbroker.cli.serving.predecessor import wait_for_predecessor
from kbroker.config import Settings
from kbroker.config.properties import parse_properties
from kbroker.config.text import decode_text, read_small, unreadable
from kbroker.errors import StartError
from kbroker.model import host_port
from kbroker.observe import logs

logger = logs.get_logger("start")

MOUNTED_CONFIG = "/mnt/shared/config/server.properties"
# The image's health check reads the /readyz URL from this file. /dev/shm is writable even in a read-only container.
HEALTH_URL_FILE = "/dev/shm/kbroker-health-url"
ADMIN_PORT = 9404

_LOG4J_LEVELS = {"TRACE": "debug", "DEBUG": "debug", "WARN": "warning", "ERROR": "error", "FATAL": "error"}
# Testcontainers and many scripts wait for one of these Kafka log lines to detect that the broker is ready.
_READY_LINES = """\
[BrokerLifecycleManager id={node}] Transitioning from RECOVERY to RUNNING
[BrokerServer id={node}] Transition from STARTING to STARTED
[KafkaServer id={node}] started (kafka.server.KafkaServer)
[KafkaRaftServer nodeId={node}] Kafka Server started (kafka.server.KafkaRaftServer)"""


def run(arguments: Sequence[str]) -> None:
    """Run the broker like /etc/kafka/docker/run, configured by the mounted file and the environment variables.

    With --check, only validate the configuration.
    """
    with start.failures_reported(data_dir_option="KAFKA_LOG_DIRS"):
        os.environ.update(variables_of([each for each in arguments if each != "--check"]))
        _prepare_process()
        if "--check" in arguments:
            start.check(load(os.environ, _mounted_config(), {}))
        else:
            _serve(load(os.environ, _mounted_config(), {}, waits=True))


def server_start(arguments: Sequence[str]) -> None:
    """Run the broker like kafka-server-start, configured by a file and --override instead of KAFKA_* variables."""
    with start.failures_reported(data_dir_option="log.dirs"):
        file, overrides = server_arguments(arguments)
        _prepare_process()
        environment = {name: text for name, text in os.environ.items() if not name.startswith("KAFKA_")}
        environment["KAFKA_OPTS"] = os.environ.get("KAFKA_OPTS", "")  # KAFKA_OPTS may specify the JAAS file
        _serve(load(environment, file, overrides, waits=True))


def load(
    environment: Mapping[str, str], file: str | None, overrides: Mapping[str, str], *, waits: bool = False
) -> Settings:
    """Load the settings, and log any variables that were ignored and options that were replaced.

    With `waits`, first wait for a previous broker with the same data directory to exit, so that its admin port is free.
    """
    given = (parse_properties(_read(file), file) if file else {}) | dict(overrides)
    options = options_of(environment, given, RealFiles())
    chosen = {**overrides, **options.overrides}
    port = (given | chosen).get("kbroker.admin.port", "").strip()
    if options.unknown_variables:
        logger.warning("variables left out: they name no option", names=",".join(options.unknown_variables))

    def with_admin_port(admin_port: str) -> Settings:
        values = chosen if admin_port == port else chosen | {"kbroker.admin.port": admin_port}
        assignments = [f"{name}={value}" for name, value in values.items()]
        return Settings.load(file, assignments, environment=environment, host_name=start.host_name)

    preferred = port or str(ADMIN_PORT)
    settings = with_admin_port(preferred)
    if waits:
        wait_for_predecessor(settings)
    # Choose a free admin port here instead of letting the broker bind port 0, because the health check needs the number.
    if port in ("", "0") and (free := str(free_port(int(preferred)))) != preferred:
        settings = with_admin_port(free)
    if options.why_alone:
        logger.warning("this broker runs alone", why=options.why_alone)
    if options.replaced_log_dir:
        logger.info("data is kept in the volume", path=settings.log_dir, instead_of=options.replaced_log_dir)
    if options.unused_volume:
        logger.warning(
            "data goes to an anonymous volume, which a new container does not get: mount yours at the data directory",
            path=settings.log_dir,
            mounted_at=options.unused_volume,
        )
    for message in options.lost_settings:
        logger.warning("a variable of another image has no effect", why=message)
    return settings


class RealFiles:
    """The file system of this process."""

    def read_secret(self, path: str) -> str:
        try:
            return decode_text(_read(path), may_quote=False)
        except ValueError as error:
            raise StartError(f"{path} is {error}") from None

    def exists(self, path: str) -> bool:
        return os.path.exists(path)

    def mount_at(self, path: str) -> Mount | None:
        try:
            mountinfo = os.fsdecode(Path("/proc/self/mountinfo").read_bytes())
        except OSError:
            return Mount.VOLUME if os.path.ismount(path) else None
        return parse_mounts(mountinfo).get(path)


def free_port(preferred: int) -> int:
    """Return `preferred` if it is free, or else another port. Containers may share the network of their host or pod."""
    try:
        probe = socket.create_server(("127.0.0.1", preferred))
    except OSError:
        probe = socket.create_server(("127.0.0.1", 0))
    with probe:
        return int(probe.getsockname()[1])


def health_url(settings: Settings) -> str:
    """Return the URL of /readyz for a client inside the container."""
    host = settings.kbroker_admin_host
    host = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "localhost": "127.0.0.1", "::": "::1"}.get(host, host)
    assert settings.kbroker_admin_port is not None
    return f"http://{host_port(host, settings.kbroker_admin_port)}/readyz"


def _prepare_process() -> None:
    # The kernel drops signals sent to PID 1 unless it has a handler. This handler covers SIGTERM during startup,
    # until the broker installs its own.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    level = _LOG4J_LEVELS.get(os.environ.get("KAFKA_LOG4J_ROOT_LOGLEVEL", "").strip().upper(), "info")
    start.log_lines({"KBROKER_LOG_LEVEL": level, **os.environ})


def _mounted_config() -> str | None:
    try:
        os.lstat(MOUNTED_CONFIG)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise StartError(unreadable(MOUNTED_CONFIG, error, _mount_hint())) from None
    return MOUNTED_CONFIG


def _serve(settings: Settings) -> None:
    first_apply = None
    if os.environ.get("KBROKER_APPLY"):
        from kbroker.cli.container.first_apply import FirstApply

        first_apply = FirstApply(settings, os.environ)

    def on_serving(serving: str) -> None:
        if first_apply is None:
            announce(serving)
        else:
            first_apply.begin(lambda: announce(serving))

    def announce(serving: str) -> None:
        try:
            Path(HEALTH_URL_FILE).write_text(health_url(settings), encoding="utf-8")
        except OSError as error:
            logger.warning("the image's health check will fail", file=HEALTH_URL_FILE, why=error.strerror)
        start.announce(serving)
        with suppress(OSError):  # stdout is closed
            print(_READY_LINES.format(node=settings.node_id), flush=True)

    if os.path.isdir(settings.log_dir) and not os.access(settings.log_dir, os.R_OK | os.W_OK | os.X_OK):
        raise StartError(
            f"user {os.getuid()} cannot write to the data directory {settings.log_dir}. Mount it "
            "read-write and make that user its owner. Set fsGroup in Kubernetes, or on the host run "
            f"`chown -R {os.getuid()} DIR`"
        )
    start.serve(settings, on_serving)
    if first_apply is not None:
        first_apply.check()


def _read(path: str) -> bytes:
    return read_small(path, hint=_mount_hint())


def _mount_hint() -> str:
    return f"Mount a file there that user {os.getuid()} can read"

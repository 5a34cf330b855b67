"""Runs `kbroker apply` on the files listed in KBROKER_APPLY once the container's broker is serving.

The command runs in a child process, so that the broker need not import the client or a YAML parser. The container
reports ready only afterwards, so the topics exist by the time its health check passes or its ready lines appear.

If the command fails, a single broker exits, as it does for an invalid option. A broker in a cluster only logs the
failure, because all brokers have the same files and would otherwise exit together.
"""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping

from kbroker.children.spawning import child_command
from kbroker.client.hosts import is_loopback
from kbroker.config import Settings
from kbroker.errors import StartError
from kbroker.model import host_port
from kbroker.observe import logs
from kbroker.text.path_lists import paths_in

logger = logs.get_logger("start")

FILE_VARIABLE, OPTIONS_VARIABLE = "KBROKER_APPLY", "KBROKER_APPLY_OPTIONS"
_ANY_ADDRESS = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}


class FirstApply:
    """One run of `kbroker apply` against the broker in this process."""

    def __init__(self, settings: Settings, environment: Mapping[str, str]) -> None:
        self._paths = paths_in(value := environment[FILE_VARIABLE])
        for path in self._paths:
            if not os.path.isfile(path):
                fault = "is not a file" if path == value else f"lists {path}, which is not a file"
                raise StartError(f"{FILE_VARIABLE}={value} {fault}. Mount a file at that path")
        try:
            options = shlex.split(environment.get(OPTIONS_VARIABLE, ""))
        except ValueError as error:
            raise StartError(
                f"{OPTIONS_VARIABLE} cannot be split into options ({error}). Check the quoting"
            ) from None
        if not any(each.startswith(("-b", "--bootstrap-server")) for each in options):
            options += _connection_options(settings)
        voters = len(settings.cluster.voters) if settings.cluster else 0
        self._arguments = [
            "apply",
            "--dev",
            "--yes",
            "--allow-outside-schemas",
            f"--await-brokers={voters}",
            *options,
            "--",
            *self._paths,
        ]
        self._is_alone = settings.cluster is None or voters == 1
        self._has_failed = False

    def begin(self, on_ready: Callable[[], None]) -> None:
        """Run `kbroker apply` from a background thread, which then calls `on_ready` unless a failure stops the broker."""
        threading.Thread(target=self._run, args=(on_ready,), name="apply", daemon=True).start()

    def check(self) -> None:
        """Raise StartError if the broker was stopped because `kbroker apply` failed."""
        if self._has_failed:
            raise StartError(
                f"{' with '.join(self._paths)} could not be applied (see the error above). Fix the error, "
                f"or add options to {OPTIONS_VARIABLE}"
            )

    def _run(self, on_ready: Callable[[], None]) -> None:
        try:
            command = child_command(self._arguments)
            status = subprocess.call(command, stdin=subprocess.DEVNULL, stdout=sys.__stderr__)
        except OSError as error:
            logger.error("kbroker apply cannot start", why=error.strerror)
            status = 1
        if status and self._is_alone:
            self._has_failed = True
            os.kill(os.getpid(), signal.SIGTERM)
            return
        if status:
            logger.error(
                "file not applied",
                file=",".join(self._paths),
                cure="fix the file, then run `kbroker apply FILE`",
            )
        on_ready()


def _connection_options(settings: Settings) -> list[str]:
    """Return the `kbroker apply` options for connecting to this broker.

    Listeners without SASL are preferred, and then those without TLS. Among equals, a listener that advertises a
    loopback address comes last, because the other brokers cannot be reached through it.
    """
    bound = {each.listener: each for each in settings.listeners}
    advertised = min(
        (each for each in settings.advertised_listeners if each.listener in bound),
        key=lambda each: (each.has_sasl, each.has_tls, is_loopback(each.host)),
    )
    listener = bound[advertised.listener]
    return [
        f"--bootstrap-server={host_port(advertised.host, advertised.port)}",
        *("--via", _ANY_ADDRESS.get(listener.host, listener.host), str(listener.port)),
    ]

"""Waits for the previous broker of a data directory to exit, so that `kill PID; kbroker start` restarts a broker.

A stopping broker keeps its ports and its directory for several seconds, and holds the stop lock until it exits
(`storage/files/stop_lock.py`). The new process polls that lock before it binds a port or changes a file. Whatever the
result, startup then continues as usual, and fails if the port or the directory is still in use.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Callable

from kbroker.cli.serving.process import STOP_SIGNALS
from kbroker.config import Settings
from kbroker.node import shutdown
from kbroker.observe import logs
from kbroker.storage.files.locks import is_locked
from kbroker.storage.files.stop_lock import is_stop_locked
from kbroker.storage.identity import LOCK_FILE, STOP_LOCK_FILE

logger = logs.get_logger("start")

POLL_SECONDS = 0.02
# How long to wait for the previous broker to take the stop lock, because a busy broker may not have handled its signal
# yet. If a second broker is started by mistake, its failure is delayed by this much.
REACTION_SECONDS = 0.5
# The extra time that the previous broker gets to exit after its shutdown timeout has expired.
EXIT_SECONDS = 5.0


def wait_for_predecessor(settings: Settings) -> None:
    """Wait while the broker that owns the data directory is stopping. A shutdown signal exits with status 0."""
    stop_lock = f"{settings.log_dir}/{STOP_LOCK_FILE}"

    def is_stopping() -> bool:
        return is_stop_locked(stop_lock)

    def is_owned() -> bool:
        return is_locked(f"{settings.log_dir}/{LOCK_FILE}")

    # Do not wait if the stop lock file is missing, because Kafka and older kbroker releases never take that lock.
    if not os.path.exists(stop_lock) or not (is_owned() or is_stopping()):
        return
    # Keep these handlers until the broker installs its own, so that a signal in between still exits with status 0.
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: sys.exit(0))
    _wait_while(lambda: is_owned() and not is_stopping(), REACTION_SECONDS)
    if not is_stopping():
        return
    seconds_max = shutdown.timeout_seconds(settings) + EXIT_SECONDS
    logger.info(
        "waiting for the previous broker to finish stopping", path=settings.log_dir, seconds_max=seconds_max
    )
    if _wait_while(is_stopping, seconds_max):
        # Wait for the directory lock too, because a killed process releases its locks in no particular order.
        _wait_while(is_owned, REACTION_SECONDS)
    else:
        logger.warning(
            "the previous broker has not exited in time", path=settings.log_dir, seconds=seconds_max
        )


def _wait_while(condition: Callable[[], bool], seconds_max: float) -> bool:
    """Return whether the condition became false in time."""
    deadline = time.monotonic() + seconds_max
    while condition():
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_SECONDS)
    return True

"""The imitation is in effect. Without these tests, `make macos` would also pass if it imitated nothing."""

import os
import select
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.waiting import LIMIT_S

pytestmark = pytest.mark.skipif(
    sys.platform == "linux" and "macos" not in os.environ.get("PYTHONPATH", ""), reason="run by `make macos`"
)


def test_what_only_linux_has_is_missing():
    assert "darwin" == sys.platform
    assert not any([hasattr(select, "epoll"), hasattr(os, "fdatasync"), Path("/proc/self").exists()])
    with pytest.raises(FileNotFoundError):
        Path("/dev/full").open("rb").close()


@pytest.mark.parametrize("options", [[], ["-I", "-S"]])
def test_a_child_with_an_environment_of_its_own_lacks_it_too(options):
    command = [sys.executable, *options, "-c", "import select; raise SystemExit(hasattr(select, 'epoll'))"]

    assert 0 == subprocess.run(command, env={}, timeout=LIMIT_S).returncode
    assert 0 == os.waitpid(os.posix_spawn(sys.executable, command, {}), 0)[1]


def test_a_bound_socket_is_silent_until_it_listens():
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        with pytest.raises(TimeoutError):
            socket.create_connection(bound.getsockname(), 0.1)

        bound.listen()
        socket.create_connection(bound.getsockname(), LIMIT_S).close()


def test_an_address_shares_a_port_with_the_wildcard_but_not_with_itself():
    with socket.create_server(("0.0.0.0", 0)) as wildcard:
        address = ("127.0.0.1", wildcard.getsockname()[1])
        with socket.create_server(address), pytest.raises(OSError, match="in use"):
            socket.create_server(address)

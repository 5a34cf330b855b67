"""`kbroker start` and the image wait for a stopping broker of the same data directory."""

import fcntl
import os
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from kbroker.cli.container import start as container
from kbroker.cli.serving import predecessor
from kbroker.config import Settings
from kbroker.storage.files.locks import RealLock
from kbroker.storage.files.stop_lock import is_stop_locked
from kbroker.testing import Broker
from tests.support.broker_process import BrokerProcess
from tests.support.peers import ROOT, free_ports
from tests.support.waiting import LIMIT_S, eventually

WAITING = "waiting for the previous broker to finish stopping"
# A launcher for a broker whose process remains after its stop, until it gets SIGUSR1.
LINGERING = (
    sys.executable,
    "-P",
    "-c",
    """
import atexit, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
atexit.register(signal.sigwait, {signal.SIGUSR1})
del sys.argv[:4]
from kbroker.__main__ import main
main()
""",
)


@pytest.fixture
def data(tmp_path):
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


@pytest.fixture
def stop_lock(data):
    """The open lock file of a predecessor that is not stopping yet."""
    with (data / ".stop.lock").open("wb") as file:
        yield file


@pytest.fixture
def new_process(tmp_path, data):
    """Return a function that prepares a broker process. All of them have the same port and data directory."""
    [port] = free_ports(1)
    with ExitStack() as stack:

        def prepare(name, **options):
            (tmp_path / name).mkdir()
            process = BrokerProcess(tmp_path / name, data=data, port=port, **options)
            return stack.enter_context(closing(process))

        yield prepare


class FakeTime:
    """Replaces the module `time`. Each sleep calls `on_sleep`."""

    def __init__(self):
        self.now = 0.0
        self.on_sleep = lambda: None

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds
        self.on_sleep()


@pytest.fixture
def time(monkeypatch):
    """Let the wait run in this process, on a virtual clock and without signal handlers."""
    monkeypatch.setattr(predecessor, "time", time := FakeTime())
    monkeypatch.setattr(predecessor, "STOP_SIGNALS", ())
    return time


def wait(data, *options):
    predecessor.wait_for_predecessor(Settings.load(None, [f"log.dirs={data}", *options]))


def files_of(data):
    return {path: (path.stat().st_size, path.stat().st_ctime_ns) for path in (data, *data.rglob("*"))}


@pytest.mark.slow
@pytest.mark.parametrize("end", [signal.SIGUSR1, signal.SIGKILL], ids=["exit", "kill"])
def test_a_new_process_touches_nothing_until_the_stopping_one_has_exited(new_process, data, end):
    old, new = new_process("old", launcher=LINGERING), new_process("new")
    old.start()
    with old.admin() as admin:
        admin.create_topic("t")
    old.send(signal.SIGTERM)
    eventually(lambda: "stopped" in old.log_text())
    before = files_of(data)

    new.spawn()
    eventually(lambda: WAITING in new.log_text())

    socket.create_server(("127.0.0.1", new.port)).close()
    assert (before, 1) == (files_of(data), len(new.log_text().splitlines()))
    old.send(end)
    new.wait_until_serving()
    with new.admin() as admin:
        assert ["t"] == admin.topics()


@pytest.mark.slow
def test_a_broker_that_is_stopped_during_its_startup_takes_the_lock_too(new_process, data):
    voters = ",".join(f"{id}@127.0.0.1:{port}" for id, port in enumerate(free_ports(2), 1))
    old = new_process("old", launcher=LINGERING, kbroker_cluster_voters=voters, node_id="0")
    old.spawn()
    eventually((data / "cluster").exists)

    old.send(signal.SIGTERM)

    eventually(lambda: "stopped before it served" in old.log_text())
    assert is_stop_locked(f"{data}/.stop.lock")


@pytest.mark.slow
@pytest.mark.parametrize("obstacle", ["locked", "not a file"])
def test_a_broker_that_cannot_take_the_lock_stops_cleanly(new_process, data, obstacle):
    broker = new_process("broker")
    with ExitStack() as stack:
        if obstacle == "locked":
            fcntl.flock(stack.enter_context((data / ".stop.lock").open("wb")), fcntl.LOCK_SH)
        else:
            (data / ".stop.lock").symlink_to("missing/file")
        broker.start()

        assert 0 == broker.stop()

    assert (data / ".kafka_cleanshutdown").exists()


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_a_signal_ends_the_wait_with_status_0(new_process, data, stop_lock, number):
    fcntl.flock(stop_lock, fcntl.LOCK_EX)
    new = new_process("new")
    new.spawn()
    eventually(lambda: WAITING in new.log_text())

    new.send(number)

    assert (0, [".stop.lock"]) == (new.wait(), os.listdir(data))


@pytest.mark.slow
def test_a_check_and_an_embedded_broker_do_not_wait(data, stop_lock):
    fcntl.flock(stop_lock, fcntl.LOCK_EX)
    forever = "kbroker.stop.timeout.ms=3600000"
    command = [
        sys.executable,
        "-P",
        "-m",
        "kbroker",
        "start",
        "--check",
        "--data-dir",
        data,
        "--set",
        forever,
    ]

    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=LIMIT_S, check=False)

    assert (0, "") == (done.returncode, done.stderr)
    with Broker(data_dir=data, kbroker_stop_timeout_ms=3_600_000) as broker:
        assert [] == broker.topics()


def test_a_missing_directory_is_not_created(tmp_path, time):
    wait(tmp_path / "missing")

    assert (0, []) == (time.now, os.listdir(tmp_path))


def test_the_file_of_a_broker_that_has_exited_causes_no_wait(data, stop_lock, time):
    wait(data)

    assert 0 == time.now


def test_the_wait_is_limited_to_the_stop_timeout_plus_5_seconds(data, stop_lock, time):
    fcntl.flock(stop_lock, fcntl.LOCK_EX)

    wait(data, "kbroker.stop.timeout.ms=8000")

    assert 13 == pytest.approx(time.now, abs=0.1)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports a lock without taking it")
@pytest.mark.parametrize(("signal_handled_at", "seconds"), [(0.3, 3), (None, 0.5)])
def test_a_running_broker_gets_half_a_second_to_handle_its_signal(
    data, stop_lock, time, signal_handled_at, seconds
):
    lock = RealLock(f"{data}/.lock")

    def run_predecessor():
        if time.now >= 3:
            lock.release()
            stop_lock.close()
        elif signal_handled_at is not None and time.now >= signal_handled_at:
            fcntl.flock(stop_lock, fcntl.LOCK_EX | fcntl.LOCK_NB)

    time.on_sleep = run_predecessor

    wait(data)

    lock.release()
    assert seconds == pytest.approx(time.now, abs=0.1)


def test_the_image_chooses_its_admin_port_after_the_wait(data, stop_lock, time, monkeypatch):
    [port] = free_ports(1)
    monkeypatch.setattr(container, "ADMIN_PORT", port)
    fcntl.flock(stop_lock, fcntl.LOCK_EX)
    with socket.create_server(("127.0.0.1", port)) as admin_socket:
        time.on_sleep = lambda: (admin_socket.close(), stop_lock.close())

        checked = container.load({"KAFKA_LOG_DIRS": str(data)}, None, {})
        served = container.load({"KAFKA_LOG_DIRS": str(data)}, None, {}, waits=True)

    assert checked.kbroker_admin_port not in (0, port)
    assert port == served.kbroker_admin_port

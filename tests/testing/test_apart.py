"""The embedded broker beside tests that change or end their own process: none of it reaches the broker, nothing is left."""

from __future__ import annotations

import _thread
import io
import logging
import os
import pathlib
import select
import selectors
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import types
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.errors import DiskFailed, StartError, StartOption
from kbroker.protocol.records import build_batch, record
from kbroker.testing import Broker, ErrorCode, KafkaError, Record, process
from kbroker.testing.host import Owner
from kbroker.testing.messages import pack_error, pack_records, receive, send, unpack_error, unpack_records
from tests.support.histories import produce
from tests.support.processes import runs
from tests.support.raw_client import Wire

pytestmark = pytest.mark.slow

LIMIT_S = 60
ROOT = Path(__file__).resolve().parents[2]

PATCHED = [time, socket, io, select, selectors, subprocess, shutil, tempfile, pathlib, threading, os]

_numbers = count()


@pytest.fixture(scope="module")
def broker():
    with Broker() as one:
        yield one


@pytest.fixture
def topic(broker):
    return broker.create_topic(f"apart-{next(_numbers)}")


def write(broker, topic, *records):
    """The error code of a Produce."""
    host, _, port = broker.bootstrap_servers.rpartition(":")
    wire = Wire((host, int(port)))
    try:
        return produce(wire, topic, 0, build_batch(records)).error_code
    finally:
        wire.close()


def use(broker):
    """What tests do with a broker, but for their clients."""
    name = broker.create_topic(f"used-{next(_numbers)}", partitions=2)
    with pytest.raises(KafkaError) as refused:
        broker.create_topic(name)
    assert ErrorCode.TOPIC_ALREADY_EXISTS == refused.value.code
    assert name in broker.topics()
    assert [] == broker.records(name)
    assert broker.produce(name, b"one", headers={"h": "v"}) == broker.wait_for_records(name)
    assert ({}, 1) == (broker.committed_offsets("nobody"), broker.lag("nobody", name))
    broker.delete_topic(name)


# -- what tests patch


def failing_in_this_thread(function):
    """Other tests' fixtures may have left a broker's thread in this process, which must go on."""
    this_thread = _thread.get_ident()

    def fails(*arguments, **options):
        if _thread.get_ident() == this_thread:
            raise AssertionError("the fixture went through what the test has patched")
        return function(*arguments, **options)

    return fails


@pytest.mark.parametrize("module", PATCHED, ids=lambda module: module.__name__)
def test_nothing_that_a_test_patches_is_used(monkeypatch, broker, topic, module):
    """Time, sockets, files, processes, threads: whole modules without a function that works."""
    assert 0 == write(broker, topic, record(b"v", key=b"k", timestamp=1, headers=[("h", None)]))
    with monkeypatch.context() as patch:
        for name, value in vars(module).copy().items():
            if isinstance(value, types.FunctionType | types.BuiltinFunctionType) and name != "fspath":
                patch.setattr(module, name, failing_in_this_thread(value))
        patch.setattr("builtins.open", failing_in_this_thread(open))
        use(broker)
        with pytest.raises(TimeoutError):
            broker.wait_for_records(topic, 2, timeout=0.02)
        found = broker.records(topic)
        with Broker() as other:
            use(other)
            other.kill()
            other.restart()
            use(other)

    assert [(b"k", b"v", (("h", None),))] == [(each.key, each.value, each.headers) for each in found]


def run(code, *, status=0):
    """What a test's process of its own prints, every warning an error. `code` finds `Broker` imported, and `os`."""
    head = "import os, signal, sys\nsys.path.insert(0, os.environ['ROOT'])\n"
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", head + code],
        env={**os.environ, "ROOT": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
    )
    assert (status, "") == (done.returncode, done.stderr), done.stdout + done.stderr
    return done.stdout.split()


def test_a_broker_starts_in_a_process_whose_environment_was_broken_before_the_import():
    """Its folder gone, nothing open, no environment, few descriptors, signals blocked, sockets that do not wait."""
    assert ["t"] == run(
        """
import resource, socket, tempfile
said = os.dup(1)
os.chdir(tempfile.mkdtemp())
os.rmdir(os.getcwd())
for fd in (0, 1, 2):
    os.close(fd)
os.environ.clear()
os.umask(0o777)
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
socket.setdefaulttimeout(0)
resource.setrlimit(resource.RLIMIT_NOFILE, (30, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))

from kbroker.testing import Broker

sys.path.clear()
sys.executable = "/no/python"
with Broker() as broker:
    broker.create_topic("t", partitions=100)
    assert [] == broker.records("t")
    broker.restart()
    os.write(said, broker.topics()[0].encode())
"""
    )


def test_a_process_without_free_descriptors_goes_on_using_its_broker(broker):
    import resource

    use(broker)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
    try:
        use(broker)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


# between a socket's making and the assignment of it, too: Python closes it then, with a warning
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_a_signal_handler_may_raise_at_any_time(broker):
    """As that of a test's own time limit does."""

    def late(*_):
        raise TimeoutError("the test takes too long")

    before = signal.signal(signal.SIGALRM, late)
    other = Broker()
    try:
        for number in range(40):
            with pytest.raises(TimeoutError, match="the test takes too long"):  # noqa: PT012
                # again after a second: Python drops what is raised while an object is finalized
                signal.setitimer(signal.ITIMER_REAL, 0.0005 * (number + 1), 1)
                other.start()
                for _ in range(100_000):  # many times as long
                    use(broker)
            signal.setitimer(signal.ITIMER_REAL, 0)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)

    use(broker)
    with other:
        use(other)


# -- forked children, threads


def test_forked_children_use_the_broker_beside_their_parent():
    assert ["80"] == run(
        """
from kbroker.testing import Broker

def create(who):
    for number in range(20):
        broker.create_topic(f"{who}-{number}")
        assert f"{who}-{number}" in broker.topics()

with Broker() as broker:
    children = []
    for who in range(3):
        children.append(os.fork())
        if not children[-1]:
            create(who)
            os._exit(0)
    create("parent")
    assert [0, 0, 0] == [os.waitpid(child, 0)[1] for child in children]
    print(len(broker.topics()))
"""
    )


def test_a_forked_child_that_leaves_the_with_block_ends_nothing_and_may_have_its_own_broker():
    assert ["own", "t"] == run(
        """
from kbroker.testing import Broker

with Broker() as broker:
    child = os.fork()
    if not child:
        with Broker() as own:
            own.create_topic("own")
            print(*own.topics(), flush=True)
        sys.exit(7)
    assert (child, 7 << 8) == os.wait()
    print(broker.create_topic("t"))
"""
    )


def test_the_process_has_no_child_and_no_thread_more():
    run(
        """
import threading
from kbroker.testing import Broker

with Broker() as broker:
    assert 1 == threading.active_count()
    try:
        os.wait()
    except ChildProcessError:
        sys.exit()
sys.exit("there is a child")
"""
    )


def test_several_threads_use_one_broker(broker):
    with ThreadPoolExecutor(8) as pool:
        for done in [pool.submit(use, broker) for _ in range(100)]:
            done.result(LIMIT_S)


# -- ends

HOLD = "child = os.fork()\nif not child:\n    os.closerange(0, 3)\n    signal.pause()\nprint(child, flush=True)\n"


@pytest.mark.parametrize(
    "end, status",
    [
        ("os.kill(os.getpid(), signal.SIGKILL)", -9),
        (HOLD + "os.kill(os.getpid(), signal.SIGKILL)", -9),
        ("broker.call(id); os.kill(os.getpid(), signal.SIGKILL)", -9),
        (HOLD, 0),
        ("", 0),
        ("os.execv('/bin/sh', ['sh', '-c', ':'])", 0),
    ],
    ids=["killed", "killed-with-a-child-alive", "killed-after-call", "child-alive", "no-stop", "exec"],
)
def test_nothing_is_left_when_the_process_ends(end, status):
    start = """
from kbroker.testing import Broker
broker = Broker().start()
broker.create_topic("t", partitions=10)
print(broker._process.pid, broker.data_dir, broker.bootstrap_servers.split(":")[1], flush=True)
"""

    pid, folder, port, *children = run(start + end, status=status)

    try:
        deadline = time.monotonic() + LIMIT_S
        while runs(pid):
            assert time.monotonic() < deadline, "the process of brokers goes on"
            time.sleep(0.01)
        assert not Path(folder).exists()
        with socket.socket() as taken:
            taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            taken.bind(("127.0.0.1", int(port)))
    finally:
        for child in children:
            os.kill(int(child), signal.SIGKILL)


def test_a_killed_process_of_brokers_is_told_and_a_start_brings_it_back():
    run(
        """
from kbroker.testing import Broker
from kbroker.testing.process import own_process

with Broker() as broker, Broker() as other:
    broker.create_topic("t")
    before = broker.bootstrap_servers

    os.kill(own_process().pid, signal.SIGKILL)

    for _ in range(2):
        try:
            broker.topics()
        except RuntimeError as error:
            assert "was killed" in str(error)
            assert "start or restart brings it back" in str(error)
        else:
            sys.exit("nothing is raised")
    broker.start()
    assert (before, ["t"]) == (broker.bootstrap_servers, broker.topics())
    other.restart()
    assert [] == other.topics()

    folder = broker.data_dir
    os.kill(own_process().pid, signal.SIGKILL)
assert not folder.exists()
with Broker() as broker:
    broker.create_topic("t")
"""
    )


def test_a_process_of_brokers_that_is_told_to_end_goes_on_until_the_test_has_ended():
    """Whoever stops the test's process tells all of its group, service or container."""
    run(
        """
from kbroker.testing import Broker
from kbroker.testing.process import own_process

with Broker() as broker:
    broker.create_topic("t")
    os.kill(own_process().pid, signal.SIGTERM)
    assert ["t"] == broker.topics()
    broker.restart()
    assert ["t"] == broker.topics()
"""
    )


@pytest.mark.parametrize("inside", [False, True], ids=["its-own-process", "the-tests-process"])
def test_a_disk_that_fails_is_raised_in_the_next_calls(inside, tmp_path):
    with Broker(data_dir=tmp_path / "data") as broker:
        name = broker.create_topic("t")
        if inside:
            broker.call(id)
        broker.data_dir.rename(tmp_path / "gone")  # in one step: the broker still makes files there
        assert ErrorCode.KAFKA_STORAGE_ERROR == write(broker, name, record(b"v", timestamp=1))

        for _ in range(2):
            with pytest.raises(DiskFailed, match="t-0"):
                broker.topics()
        broker.restart()
        assert [] == broker.topics()


def test_a_process_that_closes_all_its_files_may_start_another_broker():
    assert ["t"] == run(
        """
from kbroker.testing import Broker

broker = Broker().start()
os.closerange(3, 100)
others = [os.open("/dev/null", os.O_RDONLY) for _ in range(10)]
try:
    broker.topics()
except RuntimeError:
    with Broker() as another:
        another.create_topic("t")
        print(*another.topics())
broker.stop()
for other in others:
    os.close(other)
"""
    )


def test_a_process_of_brokers_that_does_not_start_says_why(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(process, "_CODE", "import no_such_module")
        with pytest.raises(StartError, match="No module named 'no_such_module'"):
            process.BrokerProcess()
    monkeypatch.setattr(process, "_PYTHON", "/no/python")
    with pytest.raises(StartError, match="/no/python: No such file or directory"):
        process.BrokerProcess()


def test_the_end_of_the_test_process_is_noticed_without_pidfd(monkeypatch):
    """As on macOS, and on old kernels."""
    monkeypatch.setattr(os, "pidfd_open", fails_to_tell, raising=False)
    child = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
    monkeypatch.setattr("posix.getppid", lambda: child.pid)
    owner = Owner(child.pid, child.pid)
    assert -1 == owner.fd
    with ThreadPoolExecutor(1) as pool:
        seen = pool.submit(owner.wait)
        assert not seen.done()

        child.communicate(b"\n", timeout=LIMIT_S)

        seen.result(LIMIT_S)


def fails_to_tell(_):
    raise OSError(38, "Function not implemented")


# -- into the test's process


def test_the_first_call_moves_the_broker_into_the_test_process_with_port_and_data(topic):
    with Broker() as broker:
        broker.create_topic("t")
        assert 0 == write(broker, "t", record(b"v", timestamp=1))
        before = broker.bootstrap_servers

        with ThreadPoolExecutor(4) as pool:
            seen = [pool.submit(broker.call, lambda node: (id(node), os.getpid())) for _ in range(4)]
            assert {os.getpid()} == {each.result(LIMIT_S)[1] for each in seen}
            assert 1 == len({each.result(LIMIT_S)[0] for each in seen})

        assert (before, [b"v"]) == (broker.bootstrap_servers, [each.value for each in broker.records("t")])
        broker.restart()
        assert (before, os.getpid()) == (broker.bootstrap_servers, broker.call(lambda _: os.getpid()))


# -- log lines


def test_log_lines_keep_their_time_and_logger(broker, caplog, monkeypatch):
    before = time.time()
    with Broker(retention_ms=1):
        monkeypatch.setattr("time.time", lambda: 0.0)

    [line] = [each for each in caplog.records if "options without effect" in each.getMessage()]
    assert ("kbroker.testing", logging.WARNING) == (line.name, line.levelno)
    assert before - 1 < line.created


# -- messages


def test_records_come_in_pages(broker, topic):
    """More than one message holds, and one record that is larger than a page."""
    sent = [bytes([number]) * (700_000 if number % 4 else 1_000_000) for number in range(12)]
    for value in sent:
        assert 0 == write(broker, topic, record(value, timestamp=1))

    assert sent == [each.value for each in broker.records(topic)]


TEXTS = st.text('a"\\\n\0\u00e9\u2028\U0001f600', max_size=5)
PARTS = st.none() | st.binary(max_size=20)
NUMBERS = st.integers(-(1 << 63), (1 << 63) - 1)
HEADERS = st.lists(st.tuples(TEXTS, PARTS), max_size=3).map(tuple)


@given(records=st.lists(st.builds(Record, NUMBERS, NUMBERS, PARTS, PARTS, HEADERS), max_size=5))
def test_any_record_survives_the_trip_between_the_processes(records):
    here, there = socket.socketpair()
    with here, there:
        send(here, *pack_records(records))
        message = receive(there)

    assert message is not None
    assert records == unpack_records(*message)


@pytest.mark.parametrize(
    "error",
    [
        KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, "t"),
        KafkaError(ErrorCode.INVALID_REQUEST),
        StartError("the port is taken"),
        StartError("Use another port", StartOption.PORT, "Or wait"),
        DiskFailed("no space"),
        KeyError("there is no topic 't'"),
        TimeoutError("30 s"),
        FileNotFoundError(2, "No such file or directory", "/x"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_errors_keep_their_type_and_words(error):
    told = unpack_error(pack_error(error))

    assert (type(error), str(error), error.args) == (type(told), str(told), told.args)


def test_errors_of_other_types_keep_their_base_class_message_and_traceback():
    class WrongOption(StartError):
        def __init__(self, name):
            super().__init__(name)

        def __str__(self):
            return f"{self.args[0]} is no option"

    def broken():
        raise AssertionError("low")

    with pytest.raises(AssertionError) as promise:
        broken()

    assert repr(StartError("x is no option")) == repr(unpack_error(pack_error(WrongOption("x"))))
    told = unpack_error(pack_error(promise.value))
    assert "AssertionError: low" == str(told)
    assert "in broken" in told.__notes__[0]


def test_a_message_that_is_too_large_is_refused_before_it_is_sent(broker):
    with pytest.raises(ValueError, match="at most"):
        broker.create_topic("x" * (65 << 20))

    use(broker)

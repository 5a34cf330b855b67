"""A broker with little CPU finishes the logins that it has begun, so a storm of them drains. `-s` shows the figures."""

import os
import selectors
import signal
import threading
import time
from contextlib import contextmanager
from functools import partial

import pytest

from bench import client, machine, secured
from bench.brokers import make_certificate
from bench.logins import log_in
from kbroker.cli.serving.process import raise_descriptor_limit
from kbroker.security.sasl.scram import SHA_512

pytestmark = [pytest.mark.faults, pytest.mark.long, pytest.mark.timeout(400)]

CLIENTS, CPU_SHARE = 2000, 0.25
# A login in the storm may use this many times the broker's CPU time of a login that arrives alone.
COST_FACTOR_MAX = 3


@contextmanager
def throttled(pid):
    """Stop a process whenever it has had more than its share of a core, as a container's limit does."""
    over, began, used = threading.Event(), time.monotonic(), machine.cpu_s(pid)

    def throttle():
        while not over.wait(0.02):
            is_ahead = machine.cpu_s(pid) - used > CPU_SHARE * (time.monotonic() - began)
            os.kill(pid, signal.SIGSTOP if is_ahead else signal.SIGCONT)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
        os.kill(pid, signal.SIGCONT)


def cpu_seconds_per_login(pid, begin, count=200):
    """Return the broker's CPU time for a login that arrives alone."""
    before = machine.cpu_s(pid)
    with selectors.DefaultSelector() as selector:
        for _ in range(count):
            for descriptor in begin():
                selector.register(descriptor, selectors.EVENT_READ)
                selector.select()
                selector.unregister(descriptor)
    return (machine.cpu_s(pid) - before) / count


def storm(begin, may_continue):
    """Begin all logins at once, and each again when it fails. Return when each got in, and the number of failures."""
    began, times, failures = time.monotonic(), [], 0
    ready = [begin() for _ in range(CLIENTS)]
    with selectors.DefaultSelector() as selector:
        while len(times) < CLIENTS and may_continue():
            again = []
            for steps in ready:
                try:
                    selector.register(next(steps), selectors.EVENT_READ, steps)
                except StopIteration:
                    times.append(time.monotonic() - began)
                except OSError:
                    again.append(begin())
            failures += len(again)
            ready = [selector.unregister(key.fd).data for key, _ in selector.select(0.1)] + again
    return times, failures


def test_two_thousand_logins_at_once_all_get_in_on_a_quarter_of_a_core(new_cluster, tmp_path):
    raise_descriptor_limit()
    certificate, keystore = make_certificate(tmp_path), tmp_path / "keystore.pem"
    keystore.write_text(certificate.key.read_text() + certificate.chain.read_text())
    options = {
        "listeners": "PLAINTEXT://127.0.0.1:{port},SASL_SSL://127.0.0.1:{port:APPS}",
        "inter.broker.listener.name": "PLAINTEXT",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(keystore),
        "sasl.enabled.mechanisms": SHA_512.name,
        "kbroker.max.unauthenticated.connections.per.ip": 2 * CLIENTS,
    }
    broker = new_cluster(1, options).start()[0]
    secured.create_user(client.Address(broker.port()))
    salted = SHA_512.salted_password(secured.PASSWORD, secured.SALT, secured.ITERATIONS)
    begin = partial(log_in, broker.port("APPS"), client.trusting(str(certificate.chain)), salted)
    cpu_s_needed = CLIENTS * cpu_seconds_per_login(broker.pid, begin)
    cpu_s_before = machine.cpu_s(broker.pid)

    def cost_factor():
        return (machine.cpu_s(broker.pid) - cpu_s_before) / cpu_s_needed

    with throttled(broker.pid):
        times, failures = storm(begin, lambda: cost_factor() < COST_FACTOR_MAX)

    print(f"{cost_factor():.1f} times the {cpu_s_needed:.1f} s of CPU that the logins need one by one")
    print(
        f"{len(times)} logins, {failures} failures; each 200th after {[round(each) for each in times[199::200]]} s"
    )
    assert CLIENTS == len(times)

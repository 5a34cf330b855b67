"""A case that hangs or fails ends alone."""

from __future__ import annotations

import contextlib
import socket
from functools import partial

import pytest

from bench import common, keyed
from bench.common import Bench
from bench.keyed_rows import ROWS, SETUPS, Choice
from bench.limits import limited

LONG_S = 30


@pytest.fixture
def hang():
    """A function that waits for a silent peer, and tries again after each error, as the bench's waits do.

    Its sockets are opened here, because a limit can interrupt any line, also between `socketpair` and `with`.
    """
    ours, theirs = socket.socketpair()

    def wait():
        for _ in range(2):
            with contextlib.suppress(Exception):
                ours.recv(1)

    with ours, theirs:
        ours.settimeout(LONG_S)
        yield wait


@pytest.fixture
def bench(tmp_path):
    return Bench(1.0, 1, tmp_path, "python", {}, None, say=lambda line: None)


def test_a_case_that_hangs_is_reported_and_the_next_one_runs(bench, hang):
    worked = [
        bench.attempt("kafka", "first", hang, limit_s=0.01),
        bench.attempt("kafka", "second", partial(bench.put, "kafka", "fetch", 1.0), limit_s=LONG_S),
    ]

    assert [False, True] == worked
    assert ["kafka: first: TimeoutError: not done within 0 s"] == bench.failed
    assert {"fetch": {"kafka": [1.0]}} == bench.values


def test_the_limit_of_a_step_is_not_taken_for_the_failure_of_one_of_its_rows(bench, hang):
    with pytest.raises(TimeoutError), limited(0.01):
        bench.attempt("kafka", "row", hang, limit_s=LONG_S)

    assert [] == bench.failed


def test_the_limit_of_a_step_still_holds_after_that_of_a_row(bench, hang):
    def step():
        bench.attempt("kafka", "row", hang, limit_s=0.001)
        hang()

    with pytest.raises(TimeoutError), limited(0.1):
        step()


def test_a_keyed_row_that_fails_leaves_the_brokers_to_the_next_row(bench, monkeypatch):
    def measure(bench, target, setup, row):
        if row.name == "2k":
            raise RuntimeError("no answer")
        bench.put("kbroker", setup.key(row), 1.0)

    monkeypatch.setattr(keyed, "_started", lambda *_: contextlib.nullcontext())
    monkeypatch.setattr(keyed, "_round", measure)
    bench.keyed = Choice(ROWS[:2], SETUPS[:1])

    keyed.keyed(bench, "kbroker")

    assert ["kbroker: keyed1_2k: RuntimeError: no answer"] == bench.failed
    assert ["keyed1_5k"] == list(bench.values)


def test_a_broker_whose_start_hangs_is_ended(hang):
    class Stuck:
        ended = False
        prepare = staticmethod(hang)

        def end(self):
            self.ended = True

    peer = Stuck()

    with pytest.raises(TimeoutError), limited(0.01), common.running(peer):
        pass

    assert peer.ended

"""The running brokers of a step, and one round of a load on one of them. The others stand idle and empty meanwhile."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial

from bench import common, fresh, keyed, loaded, machine
from bench.cases import FRESH, KEYED, LOADED
from bench.common import OTHERS, Bench
from bench.page.plan import KAFKA, KBROKER, SYNCED, Load, Step

Round = Callable[[Load, str], None]


def started(
    bench: Bench, warm_s: Mapping[str, float], step: Step
) -> contextlib.AbstractContextManager[Round]:
    """Start and warm the brokers that a step's loads share."""
    case = step.loads[0].case
    if case in KEYED:
        return _keyed(bench, step)
    return _loaded(bench, step, warm_s) if case in LOADED else contextlib.nullcontext(partial(_fresh, bench))


def latency_s(bench: Bench) -> float:
    """Return the length of a round of latency."""
    return bench.keyed.seconds or keyed.LATENCY_S_MIN


def _fresh(bench: Bench, load: Load, broker: str) -> None:
    if load.case in ("start", "memory"):
        measure = fresh.start_up if load.case == "start" else fresh.memory
        measure(replace(bench, rounds=1), broker, fsync=broker in SYNCED)
    else:
        FRESH[load.case](bench, broker)


@contextlib.contextmanager
def _loaded(bench: Bench, step: Step, warm_s: Mapping[str, float]) -> Iterator[Round]:
    cases = LOADED | {"latency": partial(loaded.latency, seconds=latency_s(bench))}
    with contextlib.ExitStack() as stack:
        peers = {}
        for broker in step.brokers:
            peers[broker] = stack.enter_context(
                common.running(bench.new_peer(broker, fsync=broker in SYNCED))
            )
            common.warm(peers[broker], warm_s[KAFKA if broker == KAFKA else KBROKER])

        def one_round(load: Load, broker: str) -> None:
            os.sync()
            cases[load.case](bench, peers[broker])

        others = machine.Others(*(peer.pid for peer in peers.values()))
        yield one_round
        bench.put(OTHERS, OTHERS, others.share())


@contextlib.contextmanager
def _keyed(bench: Bench, step: Step) -> Iterator[Round]:
    bench = replace(bench, keyed=replace(bench.keyed, rows=tuple(load.row for load in step.loads)))
    with contextlib.ExitStack() as stack:
        measures = {
            broker: stack.enter_context(keyed.taking_turns(bench, broker, step.loads[0].setup(broker)))
            for broker in step.brokers
        }
        yield lambda load, broker: measures[broker](load.row)

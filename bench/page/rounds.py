"""The running brokers of a step, and one round of a load on one of them. The others are idle meanwhile."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import TypeVar

from bench import keyed, loaded, monitoring, services
from bench.cases import FRESH, KEYED, LOADED
from bench.common import Bench
from bench.keyed_rows import Row
from bench.page.plan import Load, Step

Round = Callable[[Load, str], None]
AnyRow = TypeVar("AnyRow")


def started(
    bench: Bench, warm_s: Mapping[str, float], step: Step
) -> contextlib.AbstractContextManager[Round]:
    """Start and warm the brokers that a step's loads share."""
    case = step.loads[0].case
    if case in KEYED:
        return _keyed(bench, step)
    if case == "services":
        return _services(bench, step)
    if case == "monitoring":
        return _side_by_side(bench, step, partial(monitoring.taking_turns, bench), lambda load: load.size)
    return _loaded(bench, step, warm_s) if case in LOADED else contextlib.nullcontext(partial(_fresh, bench))


def _fresh(bench: Bench, load: Load, broker: str) -> None:
    FRESH[load.case](bench if load.once else replace(bench, rounds=1), broker)


@contextlib.contextmanager
def _loaded(bench: Bench, step: Step, warm_s: Mapping[str, float]) -> Iterator[Round]:
    with loaded.taking_turns(bench, step.brokers, warm_s) as one_round:
        yield lambda load, broker: one_round(LOADED[load.case], broker)


def _keyed(bench: Bench, step: Step) -> contextlib.AbstractContextManager[Round]:
    def running(broker: str) -> contextlib.AbstractContextManager[Callable[[Row], None]]:
        # A Kafka is warmed with the codecs of its own rows only.
        rows = tuple(load.row for load in step.loads if broker in load.brokers)
        own = replace(bench, keyed=replace(bench.keyed, rows=rows))
        return keyed.taking_turns(own, broker, step.loads[0].setup(broker))

    return _side_by_side(
        bench, step, running, lambda load: replace(load.row, seconds=load.seconds or load.row.seconds)
    )


def _services(bench: Bench, step: Step) -> contextlib.AbstractContextManager[Round]:
    running = partial(services.taking_turns, bench, setup=step.loads[0].service_row.setup)
    return _side_by_side(bench, step, running, lambda load: load.service_row)


@contextlib.contextmanager
def _side_by_side(
    bench: Bench,
    step: Step,
    running: Callable[[str], contextlib.AbstractContextManager[Callable[[AnyRow], None]]],
    row_of: Callable[[Load], AnyRow],
) -> Iterator[Round]:
    measures = {}

    def start(broker: str) -> None:
        measures[broker] = stack.enter_context(running(broker))

    def one_round(load: Load, broker: str) -> None:
        if broker in measures:
            measures[broker](row_of(load))

    with contextlib.ExitStack() as stack:
        for broker in step.brokers:  # one that fails here loses only its own column
            bench.attempt(broker, "starting", partial(start, broker))
        yield one_round

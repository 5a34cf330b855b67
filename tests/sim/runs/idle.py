"""The idle period at the end of some random runs: days pass without a request, and the same clients then continue.

Simulating days of heartbeats would take hours. The wall clocks of all brokers and clients therefore jump ahead, which
expires producers, transactional ids and, after a short delay, records. Sessions expire on the monotonic clock, within the
few seconds that the clients stay silent. `ErrorCheck` watches all responses from then on.
"""

from __future__ import annotations

import asyncio
from contextlib import AbstractContextManager
from random import Random
from unittest.mock import patch

from kbroker.config import ResourceType
from kbroker.server import fetch_sessions
from tests.sim.checks.errors import ErrorCheck
from tests.sim.runs.stage import Stage, Workload

DAY_MS = 24 * 3_600_000
# Producers expire after one day, and offsets after seven. In half of the idle periods, transactional ids expire too.
IDLE_DAYS = (2, 4)
ID_EXPIRATION_DAYS = 3
OPTIONS = {
    "transactional.id.expiration.ms": str(ID_EXPIRATION_DAYS * DAY_MS),
    "transaction.remove.expired.transaction.cleanup.interval.ms": "3000",
}
EMPTIED_TOPIC = "events"
GRACE_MS = 1000
SILENT_SECONDS = 6.0  # the longest session of a group member
STABLE_SECONDS = 0.5  # further silence, in which all brokers learn of the last change of a leader
FETCH_SESSION_SECONDS = 5.0
STEPS, REST_SECONDS_MAX = 3, 0.3  # of each workload, after the idle period
WORK = ["idle periods", "transactions that find their id expired", "responses checked for needless errors"]


def short_fetch_sessions() -> AbstractContextManager[object]:
    return patch.object(fetch_sessions, "IDLE_SECONDS", FETCH_SESSION_SECONDS)


def pass_days(stage: Stage, workloads: list[Workload], random: Random) -> list[Workload]:
    """Let a healed cluster idle, and the applications continue. Return their workloads, to be verified again."""
    sim, days = stage.sim, random.choice(IDLE_DAYS)
    applications = [each for each in workloads if not each.is_admin]
    sim.wait(sim.client.set_config(EMPTIED_TOPIC, "retention.ms", str(DAY_MS)))
    sim.wait(sim.client.set_config("", "kbroker.retention.grace.ms", str(GRACE_MS), kind=ResourceType.BROKER))
    for (topic, _), history in stage.replicas.histories.items():
        if topic == EMPTIED_TOPIC:
            history.deleted_before = history.end
    sim.log.note("-", f"{days} idle days pass")
    for each in (*sim.brokers, *sim.clients):
        each.wall_skew_ms += days * DAY_MS
    stage.ids_have_expired = days > ID_EXPIRATION_DAYS
    sim.run(SILENT_SECONDS)
    sim.until(lambda: _has_aged(stage), what="the expiry of records and producers")
    errors = ErrorCheck(sim, stage.states, stage.replicas, stage.counts)
    sim.run(STABLE_SECONDS)
    sim.log.note("-", "the clients continue")
    for each in applications:
        each.reconnect()
        errors.watch(each.client)
    for continuing in [stage.spawn(_continue(each, random)) for each in applications]:
        sim.wait(continuing)
    stage.counts["idle periods"] += 1
    return applications


def _has_aged(stage: Stage) -> bool:
    """Tell whether the leaders of the emptied topic have neither records nor producers."""
    views = enumerate(stage.states.state.topics[EMPTIED_TOPIC].partitions)
    leaders = [stage.sim[view.leader].node.partitions.if_open(EMPTIED_TOPIC, index) for index, view in views]
    return all(each and each.start == each.log.end and not each.log.producers.producers for each in leaders)


async def _continue(workload: Workload, random: Random) -> None:
    for _ in range(STEPS):
        await asyncio.sleep(random.uniform(0, REST_SECONDS_MAX))
        await workload.attempt(workload.step())

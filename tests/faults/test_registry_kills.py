"""Four registries register schemas on three brokers, while registries and the topic's leader are killed."""

import http.client
import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

from kbroker.testing import Cluster
from tests.support.long import amount
from tests.support.registry import RegistryProcess, optional, record

pytestmark = pytest.mark.faults

LIMIT_S = 400
INSTANCES, WRITERS = 4, 6
# Compaction runs all the time, on segments of a few records.
COMPACTING = {"cleanup.policy": "compact", "segment.ms": 200, "min.cleanable.dirty.ratio": 0.01}
# The brokers forget a producer id at once, so only the readers keep the condition. The lag leaves time for a repair.
FORGETTING = {"producer.id.expiration.ms": 1, "log.retention.check.interval.ms": 3}


@pytest.mark.timeout(LIMIT_S + 100)
@pytest.mark.parametrize(
    ("schemas", "kills", "options"),
    [
        (amount(150, short=80), 3, {}),
        pytest.param(1000, 12, {}, marks=pytest.mark.long),
        pytest.param(200, 3, FORGETTING, marks=pytest.mark.long),
    ],
    ids=["few", "1000", "expiring"],
)
def test_each_schema_gets_one_id_and_none_is_lost(schemas, kills, options):
    chance, deadline = random.Random(schemas), time.monotonic() + LIMIT_S
    acknowledged = {}

    def register(number):
        """Try one instance after the other, as a client with several URLs does. Four schemas share a subject."""
        schema = record(optional(f"f{number}"))
        for attempt in range(number, number + 10_000):
            assert time.monotonic() < deadline
            with suppress(OSError, http.client.HTTPException):
                api = registries[attempt % INSTANCES].api
                response = api.send("POST", f"/subjects/s{number // 4}/versions", {"schema": schema})
                if response.status == 200:
                    acknowledged[schema] = response.body
                    return
                assert response.body["error_code"] in (50001, 50002), response.body
            time.sleep(0.02)

    with Cluster(3, {"log.cleaner.backoff.ms": 500, **options}) as cluster, ExitStack() as stack:
        lag = {"min.compaction.lag.ms": 60_000 if options else 0}
        cluster.create_topic("_schemas", config=COMPACTING | lag)
        registries = [
            stack.enter_context(RegistryProcess(cluster.bootstrap_servers)) for _ in range(INSTANCES)
        ]
        with ThreadPoolExecutor(WRITERS) as threads:
            work = [threads.submit(register, number) for number in range(schemas)]
            for kill in range(1, kills + 1):
                work[kill * schemas // (kills + 1)].result()
                if kill % 3 == 2:
                    leader = cluster.leader_of("_schemas")
                    cluster.kill(leader)
                    work[kill * schemas // (kills + 1) + 2 * WRITERS].result()
                    cluster.start(leader)
                else:
                    victim = chance.choice(registries)
                    victim.kill()
                    victim.start()
            for each in work:
                each.result()

        assert list(range(1, schemas + 1)) == sorted(each["id"] for each in acknowledged.values())
        registries.append(stack.enter_context(RegistryProcess(cluster.bootstrap_servers)))
        for registry in registries:
            assert acknowledged == {each["schema"]: each for each in registry.api.get("/schemas")}
        misplaced = sum(each.log().count("misplaced batch ignored") for each in registries)
        assert bool(options) == bool(misplaced)

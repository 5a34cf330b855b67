"""Kafka Streams with either protocol on three brokers, while its instances and the brokers are killed.

KBROKER_FAILOVER_KILLS says how often (50), KBROKER_FAULT_SEED which of them and at which moments.
"""

from __future__ import annotations

import os
import random
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from kbroker.testing import Cluster
from tests.compat.exact_counts import ExactCounts
from tests.support.peers import Endpoint
from tests.support.routing import coordinator_of

KILLS = int(os.environ.get("KBROKER_FAILOVER_KILLS", "50"))
SEED = int(os.environ.get("KBROKER_FAULT_SEED", "1"))
INSTANCES = ("first", "second")
# The numbers of instances and of brokers that die together, in turn.
VICTIMS = [(1, 0), (0, 1), (1, 1), (0, 1), (0, 2), (2, 0), (0, 1), (0, 3)]


def coordinator(cluster: Cluster, group: str) -> int:
    address = coordinator_of(Endpoint(cluster.brokers[0].bootstrap_servers), group).servers
    return next(broker.id for broker in cluster.brokers if broker.bootstrap_servers == address)


@pytest.mark.faults
@pytest.mark.long
@pytest.mark.timeout(300 + 60 * KILLS)
@pytest.mark.parametrize(("protocol", "exactly"), [("classic", True), ("streams", True), ("streams", False)])
def test_kafka_streams_counts_exactly_while_instances_and_brokers_are_killed(
    new_cluster: Callable[..., Cluster],
    protocol: str,
    exactly: bool,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """The group's coordinator is always among the brokers that die. A streams group has a standby of each task."""
    chance, killed = random.Random(SEED), Counter[str]()
    cluster = new_cluster(
        3,
        transaction_state_log_num_partitions=3,
        transaction_abort_timed_out_transaction_cleanup_interval_ms=500,
        group_streams_num_standby_replicas=1,
        group_streams_session_timeout_ms=10_000,
        group_streams_heartbeat_interval_ms=1000,
    ).start()
    with ExitStack() as stack:
        counting = ExactCounts(
            stack, cluster.bootstrap_servers, "words", tmp_path, protocol=protocol, exactly=exactly
        )
        for name in INSTANCES:
            counting.start(name)

        for number in range(KILLS):
            counting.wait_for_commits()
            time.sleep(chance.uniform(0, 0.5))
            instances, brokers = VICTIMS[number % len(VICTIMS)]
            killed.update(instances=instances, brokers=brokers)
            if brokers:
                first = coordinator(cluster, "words")
                cluster.kill(first, *chance.sample(sorted({0, 1, 2} - {first}), brokers - 1))
            for name in chance.sample(INSTANCES, instances):
                counting.start(name)
            time.sleep(chance.uniform(0, 1))
            cluster.start()

        words, aborted = counting.check()

    with capsys.disabled():
        print(
            f"\n{KILLS} kills, of {dict(killed)}: {words} words counted, {aborted} counts aborted or repeated"
        )

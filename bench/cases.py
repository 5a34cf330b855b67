"""What is measured: the table of cases. A case knows a running broker and where its figures go, nothing else.

LOADED cases measure one round on a broker that has been warmed; FRESH ones start their own. SIDE_BY_SIDE
ones start all brokers, and let them take turns.
"""

from __future__ import annotations

from collections.abc import Callable

from bench import (
    aborted,
    balance,
    bucket,
    bursts,
    churn,
    compaction,
    consumer_groups,
    distance,
    fresh,
    keyed,
    loaded,
    many_brokers,
    monitoring,
    neighbours,
    replicated,
    scrape,
    services,
    shares,
    streams_groups,
    tiering,
    transactions,
    wide,
)
from bench.brokers import Peer
from bench.commands.case import tools
from bench.common import Bench
from bench.profiles.case import profiles
from bench.stalls.case import stalls

# What Kafka has no counterpart to.
KBROKER_ONLY = frozenset(
    {
        "scaling",
        "partitions",
        "disk",
        "scrape",
        "counting",
        "failover",
        "silence",
        "balance",
        "bucket",
        "tiering",
        "tiering-replace",
        "churn",
        "aborted",
        "wide",
        "many-brokers",
        "stalls",
        *bursts.CASES,
    }
)

# They run only if --only names them.
ON_REQUEST = frozenset(
    {
        "disk",
        "distance",
        "bucket",
        "tiering",
        "tiering-replace",
        "churn",
        "aborted",
        "many-brokers",
        "monitoring",
        "stalls",
        "profiles",
        "tools",
        *bursts.CASES,
    }
)


# These start their own brokers, and can do so for each round: two builds take turns.
FRESH_BY_ROUNDS = frozenset({"start", "memory", "neighbours", "replicated"}).union(bursts.CASES)

# Two builds take turns at each row of these, on new brokers.
KEYED = frozenset({"keyed", "deployed"})

# These are long. Of two builds, each runs all of the case once.
COMPARED_ONCE = frozenset(
    {
        "wide",
        "distance",
        "compaction",
        "failover",
        "silence",
        "aborted",
        "many-brokers",
        "tiering",
        "tiering-replace",
    }
)


FRESH: dict[str, Callable[[Bench, str], None]] = {
    "start": fresh.start_up,
    "memory": fresh.memory,
    "scaling": fresh.scaling,
    "partitions": fresh.partitions,
    "disk": fresh.disk,
    "consumer-groups": consumer_groups.consumer_groups,
    "streams-groups": streams_groups.streams_groups,
    "transactions": transactions.transactions,
    "shares": shares.shares,
    "keyed": keyed.keyed,
    "deployed": keyed.deployed,
    "wide": wide.wide,
    "many-brokers": many_brokers.many_brokers,
    "compaction": compaction.compaction,
    "neighbours": neighbours.neighbours,
    "scrape": scrape.scrape,
    "counting": scrape.counting,
    "churn": churn.churn,
    "aborted": aborted.aborted,
    "replicated": replicated.loads,
    "distance": distance.distance,
    "failover": replicated.failover,
    "silence": replicated.silence,
    "balance": balance.balance,
    "bucket": bucket.bucket,
    "tiering": tiering.reads,
    "tiering-replace": tiering.replacement,
    "stalls": stalls,
    **bursts.CASES,
}
SIDE_BY_SIDE: dict[str, Callable[[Bench, list[str]], None]] = {
    "monitoring": monitoring.monitoring,
    "profiles": profiles,
    "services": services.services,
    "tools": tools,
}
LOADED: dict[str, Callable[[Bench, Peer], None]] = {
    "produce": loaded.produce,
    "sync": loaded.sync,
    "fetch": loaded.fetch,
    "latency": loaded.latency,
}

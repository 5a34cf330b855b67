"""A cluster of three on the data of a release, with SASL and an authorizer."""

from __future__ import annotations

from contextlib import ExitStack, contextmanager

import pytest

from kbroker import testing
from tests.released.checks import PRODUCE, WRITTEN_MS
from tests.released.cluster_contents import partitions, retried
from tests.released.contents import METADATA
from tests.released.wire import ScramClient, Wire, batch_of

OPTIONS = {
    "listeners": "PLAINTEXT://127.0.0.1:{port},SASL_PLAINTEXT://127.0.0.1:{port:SASL}",
    "sasl.enabled.mechanisms": "SCRAM-SHA-512",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "kbroker.fsync.before.ack": True,
}


SASL_HANDSHAKE, SASL_AUTHENTICATE = 17, 36
MECHANISMS = {"sasl.enabled.mechanisms": "SCRAM-SHA-256,SCRAM-SHA-512"}


class Leaders:
    """A `Wire` that sends a Produce for one partition to its leader, and other requests to the first broker."""

    def __init__(self, wires):
        self._wires = wires
        self._views = partitions(wires[0])

    def ask(self, key, version, **fields):
        broker = 0
        if key == PRODUCE:
            (topic,) = fields["topic_data"]
            broker = self._views[topic["name"], topic["partition_data"][0]["index"]].leader_id
        return self._wires[broker].ask(key, version, **fields)


def with_late(cases, *, in_ci=()):
    """Return each case with None, and with each position of a broker that starts late. Only `in_ci` are not `long`."""
    return [
        pytest.param(case, late, marks=() if late is None or (case, late) in in_ci else pytest.mark.long)
        for case in cases
        for late in (None, 0, 1, 2)
    ]


@contextmanager
def started(cluster, late, ids=None):
    """Start the brokers, and stop them afterwards.

    The broker at position `late` starts only after the others have fenced it. Until then, the cluster has its stored
    registration, with the feature level of the release.
    """
    ids = ids or [each.id for each in cluster.brokers]
    early = [id for at, id in enumerate(ids) if at != late]

    def only_the_early_serve():
        with Wire(cluster[early[0]].bootstrap_servers) as wire:
            assert early == sorted(each.node_id for each in wire.ask(METADATA, 12, topics=[]).brokers)

    try:
        cluster.start(*early)
        if late is not None:
            retried(only_the_early_serve)
            cluster.start(*ids)
        yield cluster
    finally:
        cluster.stop()


@contextmanager
def opened(data, brokers=3, *, late=None, **options):
    cluster = testing.Cluster(brokers, OPTIONS | MECHANISMS, data_dir=data, **options)
    with started(cluster, late), ExitStack() as stack:
        yield cluster, [stack.enter_context(Wire(each.bootstrap_servers)) for each in cluster.brokers]


def write_as(cluster, user, mechanism, password, topic):
    """Log in and write a record. Return "written", or the name of the error."""
    scram = ScramClient(user, password, mechanism)
    with Wire(f"127.0.0.1:{cluster[cluster.leader_of(topic)].port('SASL')}") as wire:
        wire.ask(SASL_HANDSHAKE, 1, mechanism=mechanism)
        for message, take in (
            (scram.first_message, scram.process_server_first_message),
            (scram.final_message, scram.process_server_final_message),
        ):
            response = wire.ask(SASL_AUTHENTICATE, 2, auth_bytes=message())
            if response.error_code:
                return response.error_code.name.upper()
            take(response.auth_bytes)
        part = {"index": 0, "records": batch_of((None, b"of a user", []), timestamp=WRITTEN_MS)}
        response = wire.ask(
            PRODUCE, 9, acks=-1, timeout=30_000, topic_data=[{"name": topic, "partition_data": [part]}]
        )
    error = response.responses[0].partition_responses[0].error_code
    return error.name.upper() if error else "written"

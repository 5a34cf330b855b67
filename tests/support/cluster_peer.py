"""Three kbroker processes in the place of one `Peer`. Clients get the address of one broker and find the others."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from tests.support.peers import KbrokerPeer
from tests.support.routing import until_brokers

BROKERS = 3
REPLICAS = 3


class ClusterPeer:
    """A cluster whose brokers start, stop and are killed together."""

    name = "kbroker"

    def __init__(self, folder, certificates, settings):
        self.brokers = []
        for node in range(BROKERS):
            (folder / str(node)).mkdir(parents=True, exist_ok=True)
            self.brokers.append(KbrokerPeer(folder / str(node), certificates, settings))
        first = self.brokers[0]
        voters = ",".join(f"{node}@{broker.plain.servers}" for node, broker in enumerate(self.brokers))
        for node, broker in enumerate(self.brokers):
            broker.proxy.note_in(first.proxy)
            broker.settings |= {
                "node.id": str(node),
                "kbroker.cluster.voters": voters,
                "inter.broker.listener.name": "PLAINTEXT",
                "default.replication.factor": str(REPLICAS),
            }
        self.proxy, self.port = first.proxy, first.port
        self.ports = [broker.port for broker in self.brokers]
        self.plain, self.tls, self.recorded = (
            replace(at, replicas=REPLICAS) for at in (first.plain, first.tls, first.recorded)
        )

    def start(self):
        self._each(KbrokerPeer.start)
        for broker in self.brokers:
            until_brokers(broker.plain, BROKERS)

    def stop(self):
        self._each(KbrokerPeer.stop)

    def kill(self):
        self._each(KbrokerPeer.kill)

    def restart(self):
        self.stop()
        self.start()

    def close(self):
        self._each(KbrokerPeer.close)

    @property
    def alive(self):
        return all(broker.alive for broker in self.brokers)

    def log_tail(self, lines=30):
        return "\n\n".join(broker.log_tail(lines) for broker in self.brokers)

    def _each(self, act):
        """Act on all brokers at once: one that starts waits for the others."""
        with ThreadPoolExecutor(BROKERS) as threads:
            list(threads.map(act, self.brokers))

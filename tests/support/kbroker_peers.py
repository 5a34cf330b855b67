"""kbroker as the `Peer` of the compat tests: one process, or three in the place of one."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from subprocess import TimeoutExpired

from tests.support.broker_process import BrokerProcess
from tests.support.peers import Peer
from tests.support.routing import until_brokers

BROKERS = 3
REPLICAS = 3


class KbrokerPeer(Peer):
    """`python -m kbroker start`: what a user starts, with a config file."""

    name = "kbroker"

    def __init__(self, folder, certificates, settings):
        super().__init__(folder, certificates, settings)
        self.properties = folder / "server.properties"
        self.process = BrokerProcess(folder, port=self.port)
        self.process.options += ["--config", str(self.properties)]

    def start(self):
        self.properties.write_text("".join(f"{name}={value}\n" for name, value in self.settings.items()))
        self.process.start()

    def stop(self):
        """SIGTERM, and SIGKILL when that does not end it in time."""
        if self.alive:
            with suppress(TimeoutExpired):
                self.process.stop()
        self.kill()

    def kill(self):
        self.process.close()

    @property
    def alive(self):
        return self.process.alive


class ClusterPeer:
    """Brokers that start, stop and are killed together. Clients get the address of one, and find the others."""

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

    def _each(self, act):
        """Act on all brokers at once: one that starts waits for the others."""
        with ThreadPoolExecutor(BROKERS) as threads:
            list(threads.map(act, self.brokers))

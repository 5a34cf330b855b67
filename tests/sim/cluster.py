"""`SimCluster`: real brokers and simulated clients in one thread, under one seed. Tests begin here."""

from __future__ import annotations

import asyncio
import gc
import itertools
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, TypeVar

from kbroker.cluster.commands import Command
from kbroker.observe import logs
from tests.sim.broker import PORT, SimBroker, host_of, ip_of
from tests.sim.client import SimClient
from tests.sim.world.bucket import SimStore
from tests.sim.world.log import SimLog
from tests.sim.world.network import Network, SimNet
from tests.sim.world.scheduler import Process, Scheduler, Violation

T = TypeVar("T")

CLIENTS_IP = "127.0.2.1"
WAIT_SECONDS = 60.0
OPTIONS = {
    "offsets.topic.num.partitions": "3",
    "group.initial.rebalance.delay.ms": "0",
    "kbroker.journal.bytes": str(128 << 10),
    "kbroker.stop.notice.ms": "0",
}


class SimCluster:
    """Brokers 0 to `size` - 1, none of them started. Use it in a `with` block, which prints the log on a failure.

    The first `voters` brokers found the cluster (default: all); with 0 each runs alone. Time passes only in `run`,
    `until`, `wait`, `start`, `stop`, `controller` and `propose`. With `named`, founders and listeners have DNS names.
    """

    def __init__(
        self,
        size: int = 3,
        *,
        seed: int = 0,
        voters: int | None = None,
        options: dict[str, str] | None = None,
        named: bool = False,
    ) -> None:
        self.scheduler = Scheduler(seed)
        self.random = self.scheduler.random
        self.network = Network(self.scheduler)
        self.log = SimLog(self.scheduler)
        self.log_failures = True
        self.store = SimStore(self.scheduler)
        self.voters = size if voters is None else voters
        self._named = named
        self._unused_ips = (f"127.1.{number // 250}.{1 + number % 250}" for number in itertools.count())
        listed = ",".join(f"{id}@{host_of(id) if named else ip_of(id)}:{PORT}" for id in range(self.voters))
        self._options = OPTIONS | ({"kbroker.cluster.voters": listed} if listed else {}) | (options or {})
        self.brokers: list[SimBroker] = []
        for _ in range(size):
            self.add_broker()
        self.clients_net = SimNet(self.network, Process(self.scheduler, "clients"), CLIENTS_IP)
        self.clients: list[SimClient] = []
        self.client = self.new_client("client")

    def __enter__(self) -> SimCluster:
        self._outlet_before, logs._outlet = logs._outlet, self.log
        # Nearly all objects live as long as their cluster, so collections meanwhile would find nothing.
        self._collected_before = gc.isenabled()
        gc.collect(1)
        gc.disable()
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        for broker in self.brokers:
            broker.mend_disk()
        for process in self.scheduler.processes:
            process.close()
        logs._outlet = self._outlet_before
        if self._collected_before:
            gc.enable()
        if error is not None and self.log_failures:
            print(self.log)

    def __getitem__(self, id: int) -> SimBroker:
        return self.brokers[id]

    def add_broker(self, options: dict[str, str] | None = None) -> SimBroker:
        """Add a machine with the next id, not started."""
        broker = SimBroker(
            len(self.brokers), self._options | (options or {}), self.network, self.log, self.store
        )
        if self._named:
            self.network.names[host_of(broker.id)] = [broker.ip]
            broker.options["advertised.listeners"] = f"PLAINTEXT://{host_of(broker.id)}:{PORT}"
        self.brokers.append(broker)
        return broker

    def new_client(self, name: str) -> SimClient:
        """Return a client with connections and metadata of its own."""
        self.clients.append(SimClient(name, self.clients_net, self.brokers))
        return self.clients[-1]

    def others(self, *brokers: SimBroker) -> list[SimBroker]:
        return [each for each in self.brokers if each not in brokers]

    # -- time

    @property
    def now(self) -> float:
        return self.scheduler.now

    def run(self, seconds: float) -> None:
        self.scheduler.run(seconds)

    def until(self, holds: Callable[[], object], seconds: float = WAIT_SECONDS, what: str = "") -> None:
        """Run up to the very event after which `holds()`. Violation if that takes more than `seconds`."""
        if not self.scheduler.run(seconds, holds):
            raise Violation(f"no progress: waited {seconds:g} s for {what or 'a condition'}")

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Begin work of clients. `asyncio.sleep` in it takes virtual time."""
        return self.clients_net.process.create_task(work)

    def wait(self, work: Coroutine[Any, Any, T] | asyncio.Task[T], seconds: float = WAIT_SECONDS) -> T:
        """Run until work of clients is done, and return its result."""
        task = work if isinstance(work, asyncio.Task) else self.spawn(work)
        self.until(task.done, seconds, task.get_coro().__qualname__)
        return task.result()

    # -- brokers

    def start(self, *brokers: SimBroker) -> None:
        """Start brokers (default: all) unless they run, and wait until they serve. Raises the error of one that ends."""
        chosen = brokers or self.brokers
        for broker in chosen:
            if not broker.running:
                broker.start()
        self.until(
            lambda: all(each.serving for each in chosen) or any(each.error for each in chosen),
            what=f"the start of {chosen}",
        )
        for broker in chosen:
            if broker.error is not None:
                raise broker.error

    def stop(self, *brokers: SimBroker) -> None:
        """Stop brokers (default: all) cleanly, and wait until they have ended."""
        chosen = brokers or self.brokers
        for broker in chosen:
            broker.stop()
        self.until(lambda: not any(each.running for each in chosen), what=f"the stop of {chosen}")

    def controller(self) -> SimBroker:
        """Wait until a majority of the voters follows one Raft leader, and return it."""
        self.until(self.controller_now, what="a controller")
        return self.controller_now()

    def controller_now(self) -> SimBroker | None:
        leaders = {
            each.id: each.node.cluster.leader for each in self.brokers if each.serving and not each.paused
        }
        for broker in (self.brokers[id] for id, leader in leaders.items() if leader == id):
            if 2 * sum(leaders.get(voter) == broker.id for voter in broker.voters) > len(broker.voters):
                return broker
        return None

    @property
    def newest(self) -> SimBroker | None:
        """The serving broker that has applied the most commands."""
        serving = (each for each in self.brokers if each.serving)
        return max(serving, key=lambda each: each.applied_index, default=None)

    def leader_of(self, topic: str, partition: int = 0) -> SimBroker | None:
        """Return a partition's leader in the newest state."""
        leader = self.newest.state.topics[topic].partitions[partition].leader
        return self.brokers[leader] if leader >= 0 else None

    def propose(self, broker: SimBroker, command: Command) -> Any:
        """Have a broker propose a command, and return the result."""
        return self.wait(broker.process.create_task(broker.node.propose(command)))

    # -- the network; clients reach every broker

    def cut(self, source: SimBroker, target: SimBroker) -> None:
        """Let nothing pass from `source` to `target`. The other direction stays."""
        self.log.note("network", f"cut {source.id} -> {target.id}")
        self.network.cut(source.ip, target.ip)

    def refuse(self, source: SimBroker, target: SimBroker) -> None:
        """Refuse the connections that `source` opens to `target`, and reset those that it has opened."""
        self.log.note("network", f"connections refused {source.id} -> {target.id}")
        self.network.refuse(source.ip, target.ip)
        for sock in list(source.net.sockets) if source.running else ():
            if sock.outgoing and sock.route == (source.ip, target.ip):
                sock.reset()

    def stall(self, source: SimBroker, target: SimBroker) -> None:
        """Let the connections hang that `source` opens or has opened to `target`. Those that `target` opens work."""
        self.log.note("network", f"connections stalled {source.id} -> {target.id}")
        self.network.stall(source.ip, target.ip)

    def slow(self, source: SimBroker, target: SimBroker, bytes_per_second: int) -> None:
        """Limit what each connection carries from `source` to `target`."""
        self.log.note("network", f"{bytes_per_second} bytes a second {source.id} -> {target.id}")
        self.network.rates[source.ip, target.ip] = bytes_per_second

    def move(self, broker: SimBroker, *, port: int | None = None, dns_seconds: float = 30.0) -> None:
        """Give a stopped broker another `port`, or else a new IP address. The list of voters stays as it is.

        The old IP address is silent, and DNS names it for `dns_seconds` more.
        """
        assert not broker.running
        host = host_of(broker.id)
        if port is None:
            self.network.power_off(broker.ip)
            broker.ip = next(self._unused_ips)
            self.scheduler.after(dns_seconds, lambda: self.network.names.update({host: [broker.ip]}))
        else:
            broker.port = port
        broker.options["listeners"] = f"PLAINTEXT://{broker.ip}:{broker.port}"
        if self._named:
            broker.options["advertised.listeners"] = f"PLAINTEXT://{host}:{broker.port}"
        self.log.note(broker.name, f"moved to {broker.ip}:{broker.port}")

    def mend(self, source: SimBroker, target: SimBroker) -> None:
        """Undo `cut`, `refuse`, `stall` and `slow`."""
        self.log.note("network", f"mended {source.id} -> {target.id}")
        self.network.mend(source.ip, target.ip)

    def partition(self, some: Iterable[SimBroker], others: Iterable[SimBroker]) -> None:
        """Cut both directions between two groups."""
        others = list(others)
        for one in some:
            for other in others:
                self.cut(one, other)
                self.cut(other, one)

    def isolate(self, *brokers: SimBroker) -> None:
        self.partition(brokers, self.others(*brokers))

    def heal(self) -> None:
        self.log.note("network", "healed")
        self.network.heal()

    def break_connections(self, broker: SimBroker, other: SimBroker | None = None) -> int:
        """Reset a broker's connections: all, or those with `other`. Return their number."""
        self.log.note("network", f"connections of {broker} with {other or 'all'} reset")
        chosen = [sock for sock in broker.net.sockets if other is None or sock.getpeername()[0] == other.ip]
        for sock in chosen:
            sock.reset()
        return len(chosen)

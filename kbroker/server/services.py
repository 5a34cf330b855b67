"""`Services`: the parts of the broker that a handler may use."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from kbroker.cluster.log import ControllerCounts
from kbroker.coordination.calls import Calls, Method

if TYPE_CHECKING:
    from kbroker.bucket.backup import Backup
    from kbroker.cluster.controller.host import ControllerHost
    from kbroker.cluster.drained import DrainedBrokers
    from kbroker.cluster.lineage import Sighting
    from kbroker.cluster.log import ReplicatedLog
    from kbroker.config import Settings
    from kbroker.cooperative import Awaited
    from kbroker.coordination.catch_up import CatchUp
    from kbroker.coordination.feature_gate import FeatureGate
    from kbroker.groups.coordinator import GroupCoordinator
    from kbroker.model import BrokerId
    from kbroker.net.connection import Connection
    from kbroker.replication.replicas import Replicas
    from kbroker.retention.disk_retention import DiskRetention
    from kbroker.seams import Clock, Random
    from kbroker.server.authentication.authenticator import Authenticator
    from kbroker.server.authorization.authorizer import Authorizer
    from kbroker.server.background import BackgroundWorker
    from kbroker.server.decompression_queue import DecompressionQueue
    from kbroker.server.fetch_sessions import FetchSessions
    from kbroker.server.large_requests import Driver
    from kbroker.server.metadata_cache import MetadataCache
    from kbroker.server.notes import Notes
    from kbroker.server.producer_ids import ProducerIds
    from kbroker.server.quotas.limits import Quotas
    from kbroker.server.readers import Readers
    from kbroker.server.replaced_names import ReplacedNames
    from kbroker.server.share_sessions import ShareSessions
    from kbroker.server.unsupported_clients import UnsupportedClients
    from kbroker.share.shares import Shares
    from kbroker.storage.directory import LogDirectory
    from kbroker.transactions.coordinator import TransactionCoordinator
    from kbroker.turn import Turn

# An inter-broker call that asks a replica whether its disk is over its usage limit. The leader of a tiered partition that
# is being restored or mirrored sends it, with its own node id as the argument.
IS_ABOVE_THRESHOLD = Method(24, list[int], list[bool])


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Services:
    """The objects of the broker that handlers work with."""

    node_id: BrokerId
    settings: Settings
    cluster: ReplicatedLog
    catch_up: CatchUp
    calls: Calls
    gate: FeatureGate
    drained: DrainedBrokers
    replaced_names: ReplacedNames
    partitions: Replicas
    groups: GroupCoordinator
    transactions: TransactionCoordinator
    shares: Shares
    directory: LogDirectory
    disk_retention: DiskRetention
    clock: Clock
    random: Random
    sessions: FetchSessions
    readers: Readers
    share_sessions: ShareSessions
    producer_ids: ProducerIds
    quotas: Quotas
    metadata_cache: MetadataCache
    unsupported_clients: UnsupportedClients
    turn: Turn
    background: BackgroundWorker
    decompression: DecompressionQueue
    driver: Driver
    notes: Notes
    # Submits a command to the metadata log. The result is available once the command is durable and applied.
    propose: Callable[[Any], Awaited[Any]]
    # The open client connections.
    connections: Iterable[Connection] = ()
    # The authenticator, or None if all listeners are PLAINTEXT
    authenticator: Authenticator | None = None
    # The authorizer, or None if there are neither ACLs nor an audit log
    authorizer: Authorizer | None = None
    # The controller's host, or None on a standalone broker
    controller_host: ControllerHost | None = None
    controller_counts: Callable[[], ControllerCounts] = ControllerCounts
    # The backup service, or None if the broker has no bucket
    backup: Backup | None = None
    # Returns the recently seen brokers whose cluster history differs from this broker's.
    sightings: Callable[[], list[Sighting]] = list

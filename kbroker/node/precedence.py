"""`Precedence`: stops a broker if a recovery has replaced its cluster, or if another cluster claims it as a member."""

from __future__ import annotations

from collections.abc import Callable

from kbroker.cluster import replaced
from kbroker.cluster.lineage import History
from kbroker.cluster.raft import ended
from kbroker.cluster.raft.log import RaftLog
from kbroker.errors import GaveWay, StartError
from kbroker.node import lone_founder, startup
from kbroker.node.lone_founder import Founder, Verdict
from kbroker.observe import logs
from kbroker.peers.links import Links
from kbroker.storage.directory import LogDirectory

logger = logs.get_logger("cluster")


class Precedence:
    """Stops the broker when a peer shows that another cluster takes precedence over the broker's own.

    `stop_serving(error)` must abort startup or stop the broker immediately.
    """

    def __init__(
        self,
        directory: LogDirectory,
        log: RaftLog,
        links: Links,
        *,
        has_partitions: bool,  # whether the log directory had partitions at startup
        stop_serving: Callable[[StartError | GaveWay], None],
    ) -> None:
        self._directory = directory
        self._folder = f"{directory.path}/{startup.CLUSTER_FOLDER}"
        self._ended_logs = ended.last_indexes(directory.disk, self._folder)
        self._log = log
        self._links = links
        self._has_partitions = has_partitions
        self._stop_serving = stop_serving
        self._end: StartError | GaveWay | None = None
        links.on_replaced(self._replaced)
        links.on_claimed(self._claimed)

    def _replaced(self) -> None:
        """Stop permanently, because a recovered cluster has replaced this one and assigns the same offsets (rule L4)."""
        try:
            replaced.mark(self._directory.disk, self._folder)
        except OSError as error:
            logger.error(
                "not noted that the log was replaced", why=str(error), cure="do not start this broker again"
            )
        self._stop(StartError(replaced.sentence(self._folder)))

    def _claimed(self, caller: int, history: History, applied_index: int | None) -> bool:
        """Handle a peer that expects this broker in another cluster. Return whether this broker abandons its cluster."""
        if self._end is None and (own := self._as_lone_founder()) is not None:
            verdict, cluster_id = lone_founder.judge(own, history, applied_index), history.cluster_id
            if verdict is Verdict.GIVES_WAY:
                self._give_way(own, cluster_id)
            elif verdict is Verdict.STOPS:
                error = lone_founder.stop_error(
                    own, self._folder, node_id=self._links.node_id, caller=caller, cluster_id=cluster_id
                )
                self._stop(error)
        return isinstance(self._end, GaveWay)

    def _as_lone_founder(self) -> Founder | None:
        log, state, node_id = self._log, self._log.state, self._links.node_id
        if not (log.founders == self._links.voters.ids == (node_id,) and state.brokers.keys() <= {node_id}):
            return None
        has_stored = self._has_partitions or state.has_content or (False if log.has_applied_all else None)
        return Founder(state.cluster_id, state.parts.ids.lineage, has_stored, self._ended_logs)

    def _give_way(self, own: Founder, cluster_id: str) -> None:
        try:
            lone_founder.give_way(self._directory, self._folder)
        except OSError as error:
            self._stop(startup.disk_refusal(error, self._directory.path))
            return
        logger.warning(
            "empty cluster given up: another one knows this broker", was=own.cluster_id, cluster=cluster_id
        )
        self._stop(
            GaveWay(
                f"this broker is a member of cluster {cluster_id}. Restart the broker to join that cluster"
            )
        )

    def _stop(self, error: StartError | GaveWay) -> None:
        self._end = error
        self._stop_serving(error)

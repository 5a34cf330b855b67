"""The check that a share acknowledgement is in the committed records of `__share_group_state` when it is answered."""

from __future__ import annotations

from kbroker.cluster.names import SHARE_STATE_TOPIC
from kbroker.protocol.records import RecordBatch, decode_records
from kbroker.replication.partition import Partition
from kbroker.share.records import read_record
from kbroker.share.stored import AVAILABLE, ShareKey, StoredState
from tests.sim.checks.replicas import ReplicaCheck
from tests.sim.world.scheduler import require
from tests.support.raw_share import RELEASE


class ShareCheck:
    """Keeps the state that a new leader would load, because a later write hides an acknowledgement that was not stored."""

    def __init__(self, replicas: ReplicaCheck) -> None:
        self._states: dict[ShareKey, StoredState] = {}
        replicas.on_commit.append(self._committed)

    def check_stored(self, key: ShareKey, verdicts: dict[int, int], deliveries: dict[int, int]) -> None:
        """Check a successful acknowledgement. Both dicts are keyed by offset.

        A released record must have its delivery count stored, and any other record must no longer be available.
        """
        state = self._states.get(key)
        require(state is not None, f"acknowledgement not stored: {key} has no state")
        for offset, verdict in verdicts.items():
            is_stored = offset < state.start or any(
                span.state != AVAILABLE or (verdict == RELEASE and span.deliveries >= deliveries[offset])
                for span in state.spans
                if span.first <= offset <= span.last
            )
            require(is_stored, f"acknowledgement not stored: {key}: type {verdict} at {offset}, {state}")

    def _committed(self, partition: Partition, batch: RecordBatch) -> None:
        if partition.tp.topic != SHARE_STATE_TOPIC or batch.is_control:
            return
        for key, value in (read_record(each.key, each.value) for each in decode_records(batch)):
            if value is None:
                self._states.pop(key, None)
            elif isinstance(value, StoredState):
                self._states[key] = value
            elif key in self._states:
                self._states[key] = self._states[key].updated(value.start, value.spans)

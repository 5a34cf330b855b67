"""Checks of a change of a topic's state of restore, mirroring or tiering, for all APIs that set configs of topics."""

from __future__ import annotations

from collections.abc import Collection

from kbroker.cluster import features
from kbroker.cluster.names import INTERNAL_TOPICS
from kbroker.config.tiering import REMOTE_STORAGE_ENABLE, refusal_without_bucket
from kbroker.config.topic_state import MARKS
from kbroker.cooperative import Awaited, Steps
from kbroker.coordination.calls import NO_BUCKET
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import BrokerId
from kbroker.security.acls import CLUSTER_NAME, Operation, Resource
from kbroker.server.call import Call
from kbroker.server.services import Services


def check_marks(call: Call, topic: str, *, setting: Collection[str], deleting: Collection[str] = ()) -> None:
    """Refuse a mark among these configs on an internal topic, and from a client that may not restore."""
    for mark in MARKS:
        if mark in setting and topic in INTERNAL_TOPICS:
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"{mark} would close the internal topic {topic}.")
        if (mark in setting or mark in deleting) and not call.holds(
            Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME, report=True
        ):
            why = f"{mark} belongs to restores and mirrors: {call.principal} needs ALTER on the cluster to change it."
            raise KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, why)


class TieringCheck:
    """Decides for one request whether topics may begin to be tiered (rule T25).

    A leader without a bucket would seal nothing. Registrations do not name the bucket, so the live brokers are asked once.
    """

    def __init__(self, services: Services) -> None:
        self._services = services
        self._has_asked = False
        self._refusal: KafkaError | None = None

    def refusal_of(self, topic: str) -> Steps[KafkaError | None]:
        """Return why tiering cannot be switched on for a topic."""
        if topic in INTERNAL_TOPICS:
            why = f"The internal topic {topic} cannot be tiered: leave out {REMOTE_STORAGE_ENABLE}."
            return KafkaError(ErrorCode.INVALID_CONFIG, why)
        if not self._has_asked:
            self._has_asked = True
            try:
                self._services.gate.check(features.TIERING)
                yield from self._check_buckets()
            except KafkaError as error:
                self._refusal = error.with_traceback(None)
        return self._refusal

    def _check_buckets(self) -> Steps[None]:
        from kbroker.bucket.methods import ASK_SAVED, AskSaved, Saved  # this broker has a bucket

        services = self._services
        others = (BrokerId(each) for each in services.cluster.state.unfenced if each != services.node_id)
        responses: dict[BrokerId, Awaited[Saved | None]] = {each: Awaited() for each in others}
        for broker, awaited in responses.items():
            # Without a URL the call has no effect. Every broker refuses it, and one without a bucket says so.
            services.calls.call(broker, ASK_SAVED, AskSaved(""), awaited)
        for broker, awaited in responses.items():
            response = yield from awaited
            if response is None:
                why = (
                    f"Broker {broker} does not tell whether it has a bucket. Nothing was changed: try again."
                )
                raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, why)
            if response.refusal == NO_BUCKET:
                raise KafkaError(ErrorCode.INVALID_CONFIG, refusal_without_bucket(broker))

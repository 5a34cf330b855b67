"""`FeatureGate`: the one way in which a cluster begins to use a feature level. Knows no API and no coordinator.

The first use checks that all brokers know the level, creates the feature's internal topic, and proposes the command
that keeps older versions out. `cluster/features.py` has the table of topics and commands.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kbroker.cluster import features
from kbroker.cluster.commands import Command, CreateTopics, NewTopic
from kbroker.cluster.internal_topics import internal_topics
from kbroker.cluster.log import ReplicatedLog
from kbroker.cluster.placement import place_in, replicas_max
from kbroker.config import Settings
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import NO_BROKER, new_uuid
from kbroker.observe import logs
from kbroker.seams import Clock, Random

logger = logs.get_logger("cluster")

OnRequired = Callable[[KafkaError | None], None]

# Seconds that a proposal is awaited in a cluster. Later requests of the client's connection wait behind it, and those
# need no majority.
WAIT_SECONDS = 2.0

_NO_MAJORITY = "This broker does not reach a majority of the cluster's voters: try again."


class FeatureGate:
    """Begins the use of feature levels on behalf of one broker."""

    def __init__(self, cluster: ReplicatedLog, settings: Settings, *, clock: Clock, random: Random) -> None:
        self._cluster = cluster
        self._state = cluster.state
        self._settings = settings
        self._clock = clock
        self._random = random
        self._logged: dict[str, str] = {}  # by topic, the last reason for which it was not created

    def is_in_use(self, level: int) -> bool:
        """Tell whether a feature's topic is in use, and versions below its level are kept out."""
        topic = features.FIRST_USES[level].topic
        return self._state.level_in_use >= level if topic is None else topic in self._state.shard_counts

    def check(self, level: int) -> None:
        """Raise UNSUPPORTED_VERSION, with the brokers to upgrade, unless all of them know `level`."""
        features.check_level(level, self._state.brokers.values())

    def require(self, level: int, done: OnRequired) -> None:
        """Call `done(None)` once a feature is in use; at once if it is.

        Errors: UNSUPPORTED_VERSION while an older broker is registered, else COORDINATOR_NOT_AVAILABLE. Another call
        may succeed later.
        """
        topic = features.FIRST_USES[level].topic
        if self.is_in_use(level) or self._older_brokers(level) is not None:
            self._end(level, done)
        elif topic is None or topic in self._state.topics:
            self._enable(level, done)
        else:
            self._create(topic, level, done)

    def _create(self, topic: str, level: int, done: OnRequired) -> None:
        def ended(error: BaseException | None) -> None:
            if topic in self._state.topics:  # another broker may have created it
                return self._enable(level, done)
            if self._logged.get(topic) != str(error):
                self._logged[topic] = str(error)
                cure = "start the brokers that are missing; clients ask again by themselves"
                logger.warning("internal topic not created", topic=topic, error=str(error), cure=cure)
            done(KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"The topic {topic} cannot be created yet."))

        try:
            new = self._new_topic(topic)
        except KafkaError as error:
            return ended(error)
        self._propose(CreateTopics([new]), ended)

    def _new_topic(self, name: str) -> NewTopic:
        """Return an internal topic with Kafka's configs for it, and not more replicas than the cluster has brokers.

        Voters count before they have registered: KafkaError while those that the replicas need are missing.
        """
        from kbroker.config.checks import check_topic  # a start needs no check of configs

        settings, state = self._settings, self._state
        wanted = internal_topics(settings)[name]
        brokers = max(len(state.brokers), len(self._cluster.status.voters), 1)
        factor = min(wanted.replication_factor, replicas_max(state, brokers))
        start = self._random.randrange(0, brokers)
        replicas = place_in(
            state, partitions=wanted.partitions, replication_factor=factor, start=start, internal=True
        )
        configs = check_topic(settings, wanted.configs_for(factor))
        return NewTopic(name, new_uuid(self._random), replicas, configs)

    def _enable(self, level: int, done: OnRequired) -> None:
        command = features.FIRST_USES[level].command
        if command is None or self.is_in_use(level) or self._older_brokers(level) is not None:
            self._end(level, done)
        else:
            self._propose(command, lambda _: self._end(level, done))

    def _end(self, level: int, done: OnRequired) -> None:
        """Answer by the state: a proposal whose wait ended may have been applied all the same."""
        if self.is_in_use(level):
            done(None)
        else:
            done(self._older_brokers(level) or KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, _NO_MAJORITY))

    def _older_brokers(self, level: int) -> KafkaError | None:
        try:
            self.check(level)
        except KafkaError as refusal:
            return refusal.with_traceback(None)
        return None

    def _propose(self, command: Command, done: Callable[[BaseException | None], None]) -> None:
        """Propose a command, and call `done` once with its error. Wait for no election and no missing majority."""
        waiting = [done]

        def end(result: Any, error: BaseException | None) -> None:
            if timer is not None:
                timer.cancel()
            if isinstance(result, list) and isinstance(result[0], KafkaError):  # of CreateTopics
                error = result[0]
            if waiting:
                waiting.pop()(error)

        timer = None
        if self._settings.cluster is not None:
            if self._cluster.leader == NO_BROKER:
                return done(KafkaError(ErrorCode.NOT_CONTROLLER, _NO_MAJORITY))
            late = KafkaError(ErrorCode.REQUEST_TIMED_OUT, _NO_MAJORITY)
            timer = self._clock.call_at(self._clock.monotonic() + WAIT_SECONDS, lambda: end(None, late))
        self._cluster.propose(command, end)

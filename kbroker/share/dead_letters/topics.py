"""`LetterTopics`: finds or creates dead-letter topics, and appends dead letters at their partition leaders."""

from __future__ import annotations

from collections.abc import Callable

from kbroker.cluster.state import ClusterState, Topic
from kbroker.config import Settings, TopicConfig
from kbroker.config.options import INT_MAX
from kbroker.config.topics import TAKES_DEAD_LETTERS
from kbroker.cooperative import Done, Job, Queue, Steps, Threads, in_thread, wait
from kbroker.coordination.calls import Calls
from kbroker.errors import ErrorCode, KafkaError, wait_for_code
from kbroker.model import NO_BROKER
from kbroker.protocol import compression
from kbroker.protocol.records import Record, RecordBatch, build_batch, recompress
from kbroker.replication.append_waiters import COMMITTED
from kbroker.replication.replicas import Replicas
from kbroker.share.dead_letters.letters import Obstacle, Reason, find_topic
from kbroker.share.methods import APPEND_LETTERS, AppendRequest, AppendResponse, CreateTopic

# Dead letters that are not committed within this time are sent again.
COMMIT_MS = 5000
# An automatically created topic gets the max.message.bytes of its first dead letter's source topic plus this many bytes,
# to leave room for the dead letter's headers.
HEADERS_BYTES = 64 * 1024

# An automatically created topic keeps the timestamps of its dead letters regardless of the brokers' default, as in
# Kafka.
_CREATED_WITH = {TAKES_DEAD_LETTERS: "true", "message.timestamp.type": "CreateTime"}

# The advice to show for each error with which a topic rejects the content of a batch.
_REFUSALS = {
    ErrorCode.MESSAGE_TOO_LARGE: "Raise that limit",
    ErrorCode.RECORD_LIST_TOO_LARGE: "Raise that limit",
    ErrorCode.INVALID_RECORD: "Change that topic config",
    ErrorCode.INVALID_TIMESTAMP: "Synchronize the brokers' clocks",
}


class LetterTopics:
    """Sends and receives batches of dead letters.

    ACLs are not checked, because the topic's name and config permit the write.
    """

    def __init__(
        self,
        *,
        cluster: ClusterState,
        settings: Settings,
        partitions: Replicas,
        calls: Calls,
        create_topic: CreateTopic,
        threads: Threads,
        queue: Queue,
    ) -> None:
        self._cluster = cluster
        self._settings = settings
        self._partitions = partitions
        self._calls = calls
        self._create_topic = create_topic
        self._threads = threads
        self._queue = queue
        # The callbacks that wait for the creation of each topic.
        self._creating: dict[str, list[Done]] = {}

    # -- Methods that run on the leader of a share partition

    def find(self, name: str, source: TopicConfig) -> Steps[Topic]:
        """Return a dead-letter topic, creating it if automatic creation is enabled. Raises `Obstacle` if that fails."""
        topic = find_topic(name, self._cluster, self._settings)
        if topic is not None:
            return topic
        why = "the cluster has not confirmed the request"
        try:
            yield wait(self._create, name, min(source.max_message_bytes + HEADERS_BYTES, INT_MAX))
        # Do not fail yet, because another broker may have created the topic.
        except KafkaError as error:
            why = error.message or error.code.name
        topic = find_topic(name, self._cluster, self._settings)
        if topic is None:
            raise Obstacle(
                Reason.NO_TOPIC,
                f"the topic cannot be created ({why}). Create it with {TAKES_DEAD_LETTERS}=true",
            )
        return topic

    def _create(self, name: str, bytes_max: int, done: Done) -> None:
        def ended(error: BaseException | None) -> None:
            for each in self._creating.pop(name):
                each(error)

        waiting = self._creating.setdefault(name, [])
        waiting.append(done)
        if len(waiting) == 1:
            self._create_topic(name, _CREATED_WITH | {"max.message.bytes": str(bytes_max)}, ended)

    def batch_bytes_max(self, topic: Topic) -> int:
        """Return a topic's `max.message.bytes`."""
        return self._settings.topic_config(self._cluster.topic_config(topic.name)).max_message_bytes

    def send(self, topic: Topic, source_partition: int, letters: list[Record]) -> Steps[None]:
        """Append dead letters as with acks=all.

        Raises `Obstacle` on failure, although they may still have been appended.
        """
        batch = build_batch(letters)
        # Compress an oversized batch, because the original record may have fit its own topic only when compressed.
        if len(batch) > self.batch_bytes_max(topic):
            whole = RecordBatch(memoryview(batch))
            batch = bytes((yield in_thread(self._threads, recompress, whole, compression.GZIP)))
        index = source_partition % len(topic.partitions)
        view, partition_name = self._partitions.view_of(topic.id.bytes, index), f"{topic.name}-{index}"
        if view is None or view.leader == NO_BROKER:
            raise Obstacle(
                Reason.UNAVAILABLE, f"{partition_name} has no leader. Check `kbroker cluster status`"
            )
        request = AppendRequest(topic.id.bytes, index, batch)
        response: AppendResponse | None = yield lambda resume: self._calls.call(
            view.leader, APPEND_LETTERS, request, lambda told: resume(told, None)
        )
        if response is None:
            why = f"broker {view.leader}, the leader of {partition_name}, is not responding. Check `kbroker cluster status`"
            raise Obstacle(Reason.UNAVAILABLE, why)
        if fix := _REFUSALS.get(response.error):
            raise Obstacle(
                Reason.REFUSED, f"{partition_name} rejected the dead letter ({response.message}). {fix}"
            )
        if response.error:
            why = f"{partition_name} is not accepting writes ({response.error.name}). Check `kbroker cluster status`"
            raise Obstacle(Reason.UNAVAILABLE, why)

    # -- Methods that run on the leader of a dead-letter topic's partition

    def append(self, request: AppendRequest, respond: Callable[[AppendResponse], None]) -> None:
        """Validate and append a batch as if a producer had sent it, and respond once it is committed."""

        def ended(error: BaseException | None) -> None:
            if isinstance(error, KafkaError):
                respond(AppendResponse(error.code, error.message or ""))
            else:
                respond(AppendResponse(ErrorCode.NONE if error is None else ErrorCode.UNKNOWN_SERVER_ERROR))

        Job(self._append(request), self._queue, ended, expected=(KafkaError,)).start()

    def _append(self, request: AppendRequest) -> Steps[None]:
        partition = self._partitions.hosted(request.topic_id, request.partition)
        if partition.internal:
            raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION)
        # Produce requests pass `in_turn` to check large compressed batches one at a time, which limits memory. That is
        # not needed here: a batch that exceeds the decompression buffer has only one dead letter, so its check never
        # pauses.
        batch = yield from partition.check_in_slices(memoryview(bytearray(request.batch)), COMMITTED)
        appended = yield from partition.append_in_slices(batch, COMMITTED, self._threads)
        yield wait_for_code(partition.when_stored, appended, COMMITTED, COMMIT_MS)

"""A share group whose jobs are written by confluent-kafka and rejected, so that the broker writes their dead letters."""

from __future__ import annotations

from collections import defaultdict

from confluent_kafka import Producer

from kbroker.protocol import dead_letter_headers as names
from tests.support.peers import Endpoint
from tests.support.raw_share import REJECT, TAKES_LETTERS, Queue, letters_to
from tests.support.waiting import LIMIT_S


class FailedJobs(Queue):
    """A topic and a group of one name, the dead-letter topic `letters`, and one worker."""

    def __init__(self, broker, name, *, partitions=1, copy=True, codec="none"):
        self.broker = broker
        self.letters = broker.create_topic(f"dlq.{name}", config=TAKES_LETTERS)
        options = letters_to(self.letters, copy=copy)
        super().__init__(
            Endpoint(broker.bootstrap_servers.split(",")[0]), name, partitions=partitions, **options
        )
        self._options = {
            "bootstrap.servers": broker.bootstrap_servers,
            "compression.type": codec,
            "message.max.bytes": 10_000_000,
        }
        self._client = Producer(self._options)
        self.callback(lambda: self._client.close())
        self.member = self.worker()

    def send(self, *values, partition=0, **arguments):
        """Produce jobs, with the other arguments of confluent-kafka's `produce`."""
        for value in values:
            self._client.produce(self.name, value, partition=partition, **arguments)
        assert 0 == self._client.flush(LIMIT_S)

    def reject(self, count, partition=0):
        """Reject the next jobs, and wait for their letters."""
        letters = len(self.broker.records(self.letters)) + count
        while count > 0:
            for first, last, _ in self.member.take(partition=partition):
                assert not self.member.acknowledge((first, last, REJECT), partition=partition)
                count -= last - first + 1
        self.broker.wait_for_records(self.letters, letters, timeout=LIMIT_S)

    def fail(self, *values, partition=0, **arguments):
        self.send(*values, partition=partition, **arguments)
        self.reject(len(values), partition)

    def forge(self, offset, value, *, topic=None, group=None, message=names.REJECTED, **arguments):
        """Write a letter as an ordinary producer."""
        headers = {
            names.TOPIC: topic or self.name,
            names.PARTITION: "0",
            names.OFFSET: str(offset),
            names.GROUP: group or self.name,
            names.MESSAGE: message,
        }
        self._client.produce(self.letters, value, headers=headers, **arguments)
        assert 0 == self._client.flush(LIMIT_S)

    def recreate(self):
        """Delete the topic, and create it again. The producer and the worker are new ones."""
        self.member.leave()
        self._client.close()
        self.broker.delete_topic(self.name)
        self.topic_id = self.coordinator.create_led_here(self.name, 1, 1)
        self._client, self.member = Producer(self._options), self.worker()

    def contents(self, isolation="read_committed"):
        """Return the key, value and headers of each record, by partition."""
        found = defaultdict(list)
        for each in self.broker.records(self.name, isolation=isolation):
            found[each.partition].append((each.key, each.value, list(each.headers)))
        return dict(sorted(found.items()))

    def values(self, isolation="read_committed"):
        return [value for records in self.contents(isolation).values() for _, value, _ in records]

"""`StockTransactions`: a stock producer in a thread that commits two of three transactions, and the check of its topic."""

import itertools
import threading

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.faults.clusters import WAIT_SECONDS, eventually

TOPIC, PARTITIONS = "ledger", 3
PAUSE_SECONDS = 0.05


class StockTransactions:
    """Use it in a `with` block. Any error that the producer raises fails the test, also one that asks for a retry."""

    def __init__(self, servers, replicas=3):
        admin = AdminClient({"bootstrap.servers": servers})
        admin.create_topics([NewTopic(TOPIC, PARTITIONS, replicas)])[TOPIC].result(WAIT_SECONDS)
        self._producer = Producer({"bootstrap.servers": servers, "transactional.id": TOPIC, "log_level": 2})
        self._committed, self._errors = [], []
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self):
        self._producer.init_transactions(WAIT_SECONDS)
        self._thread.start()
        self.wait_for_commits()
        return self

    def __exit__(self, *_):
        self._ending.set()
        self._thread.join(WAIT_SECONDS)

    def _run(self):
        try:
            for number in itertools.count():
                if self._ending.wait(PAUSE_SECONDS):
                    return
                self._write(str(number).encode(), commit=number % 3 != 2)
        except Exception as error:
            self._errors.append(error)

    def _write(self, value, *, commit):
        self._producer.begin_transaction()
        for partition in range(PARTITIONS):
            self._producer.produce(TOPIC, value, partition=partition)
        self._producer.flush(WAIT_SECONDS)
        if commit:
            self._producer.commit_transaction(WAIT_SECONDS)
            self._committed.append(value)
        else:
            self._producer.abort_transaction(WAIT_SECONDS)

    def wait_for_commits(self):
        """Wait until a transaction that begins from now on is committed."""
        count = len(self._committed) + 2
        eventually(lambda: self._errors or len(self._committed) >= count, "transactions are committed")
        assert [] == self._errors

    def check(self, servers):
        """End the producer. Each partition must hold exactly the committed transactions. Return their number."""
        self.wait_for_commits()
        self.__exit__()
        self._write(b"end", commit=True)
        assert [] == self._errors
        reader = Consumer({"bootstrap.servers": servers, "group.id": TOPIC, "enable.auto.commit": False})
        reader.assign([TopicPartition(TOPIC, each, OFFSET_BEGINNING) for each in range(PARTITIONS)])
        read = [[] for _ in range(PARTITIONS)]
        try:
            while any(each[-1:] != [b"end"] for each in read):
                message = reader.poll(WAIT_SECONDS)
                assert message is not None, "the topic cannot be read"
                assert message.error() is None
                read[message.partition()].append(message.value())
        finally:
            reader.close()
        assert [self._committed] * PARTITIONS == read
        return len(self._committed)

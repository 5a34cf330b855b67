"""The shortest way through the product: a stock client and broker processes. tests/compat and tests/faults go further."""

from contextlib import closing, contextmanager

from confluent_kafka import Consumer, Producer

from kbroker.testing import Cluster
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import LIMIT_S, eventually


def produce(servers, *values):
    producer, errors = (
        Producer({"bootstrap.servers": servers, "enable.idempotence": True, "log_level": 0}),
        [],
    )
    for value in values:
        producer.produce("orders", value, partition=0, on_delivery=lambda error, _: errors.append(error))
    producer.flush(LIMIT_S)
    assert [None] * len(values) == errors


@contextmanager
def member_of(group, servers):
    options = {
        "group.id": group,
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
        "log_level": 0,
    }
    with closing(Consumer({"bootstrap.servers": servers, **options})) as consumer:
        consumer.subscribe(["orders"])
        yield consumer


def read(consumer, count):
    return [
        eventually(lambda: consumer.poll(0.1), such_that=lambda got: got is not None).value()
        for _ in range(count)
    ]


def test_records_and_the_commit_of_a_group_survive_a_kill(tmp_path):
    with closing(BrokerProcess(tmp_path, group_initial_rebalance_delay_ms="0")) as broker:
        broker.start()
        produce(broker.bootstrap_servers, b"1", b"2", b"3")
        with member_of("billing", broker.bootstrap_servers) as consumer:
            assert [b"1", b"2"] == read(consumer, 2)
            consumer.commit(asynchronous=False)

        broker.kill()
        broker.start()

        with member_of("billing", broker.bootstrap_servers) as consumer:
            assert [b"3"] == read(consumer, 1)
        with member_of("audit", broker.bootstrap_servers) as consumer:
            assert [b"1", b"2", b"3"] == read(consumer, 3)


def test_three_brokers_go_on_with_all_records_after_their_leader_is_killed():
    with Cluster(3) as cluster:
        cluster.create_topic("orders")
        produce(cluster.bootstrap_servers, b"before")

        cluster.kill(cluster.leader_of("orders", 0))
        produce(cluster.bootstrap_servers, b"after")

        assert [b"before", b"after"] == [record.value for record in cluster.records("orders")]

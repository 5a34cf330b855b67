"""The outcomes of the records that a live tail shows as not stable. tests/browser has the tail's script."""

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from tests.support.console import LIMIT_S
from tests.support.waiting import eventually


@pytest.mark.slow
def test_only_records_whose_transactions_have_ended_have_an_outcome(broker, visitor, topic):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": topic})
    producer.init_transactions(LIMIT_S)
    for end in producer.abort_transaction, producer.abort_transaction, producer.commit_transaction, None:
        producer.begin_transaction()
        producer.produce(topic, b"x" * 20_000)  # each batch needs its own Fetch
        producer.flush(LIMIT_S)
        if end:
            end(LIMIT_S)
    with AdminClient({"bootstrap.servers": broker.bootstrap_servers}) as admin:
        [deleted] = admin.delete_records([TopicPartition(topic, 0, 2)]).values()
        deleted.result(LIMIT_S)

    text = eventually(
        lambda: visitor.get(f"/topics/{topic}/outcomes", at="0:99 0:6 0:4 0:2 0:0 9:0").text,
        such_that=lambda text: "0:4" in text,
    )

    assert text.endswith("0:0 outcome unknown 0:2 aborted 0:4 committed")
    producer.abort_transaction(LIMIT_S)


@pytest.mark.parametrize("places", ["0", "0:-1", "0:1 " * 201])
def test_wrong_places_and_too_many_are_refused(visitor, topic, places):
    assert 400 == visitor.get(f"/topics/{topic}/outcomes", at=places).status

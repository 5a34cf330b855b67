from kafka import KafkaProducer


def test_an_order_is_written_once(kafka_faults, kafka_topic):
    kafka_faults.lose_response("Produce")  # written, but the producer never hears of it
    producer = KafkaProducer(bootstrap_servers=kafka_faults.bootstrap_servers)
    producer.send(kafka_topic, b"order 1").get(timeout=30)

    assert [b"order 1"] == [record.value for record in kafka_faults.records(kafka_topic)]

import json

from kafka import KafkaConsumer, TopicPartition

with open("demo/secure/kafka-python.json") as file:
    consumer = KafkaConsumer(**json.load(file), auto_offset_reset="earliest")

partition = TopicPartition("orders", 0)
consumer.assign([partition])
end = consumer.end_offsets([partition])[partition]
while consumer.position(partition) < end:
    for record in consumer.poll(timeout_ms=1000).get(partition, []):
        print(record.value.decode())
consumer.close()

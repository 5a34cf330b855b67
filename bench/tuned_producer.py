"""`python -m bench.tuned_producer SERVERS TOPIC`: a librdkafka producer with the settings of `kbroker init`.

It sends a record for each line of its input, and prints the seconds until the acknowledgement. It is a process of its
own, which the bench kills, because the closing of a librdkafka client waits for its threads without a limit.
"""

from __future__ import annotations

import os
import sys
import time

from confluent_kafka import KafkaError, Producer

from kbroker.config.client_files import LIBRDKAFKA_PRODUCER

DELIVERY_S_MAX = 60


def main(servers: str, topic: str) -> None:
    producer = Producer({"bootstrap.servers": servers, "log_level": 0, **LIBRDKAFKA_PRODUCER})
    errors: list[KafkaError | None] = []
    for _ in sys.stdin:
        began = time.perf_counter()
        producer.produce(topic, bytes(100), on_delivery=lambda error, _: errors.append(error))
        producer.flush(DELIVERY_S_MAX)
        if errors != [None]:
            print(f"no acknowledgement within {DELIVERY_S_MAX} s: {errors}", file=sys.stderr, flush=True)
            break
        errors.clear()
        print(time.perf_counter() - began, flush=True)
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])

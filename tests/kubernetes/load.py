"""A producer and a group consumer of librdkafka on the topic `load`: `load.py BOOTSTRAP [NAME=VALUE...]`.

They run until they are killed. They keep their default settings, but for the certificates in the working directory, the
offset that a new group starts at, and the producer's settings in the arguments. Each event is a line on stdout:
`acknowledged RECORD`, `consumed RECORD` or `error TEXT`, where a record is `PARTITION:OFFSET:VALUE`. Input on stdin ends
the producer, with the line `flushed -`. With `sasl.*` arguments, both log in with a password instead of a certificate.
"""

import os
import select
import sys
import threading
from functools import partial

from confluent_kafka import Consumer, Producer

NAME = f"librdkafka-{os.getpid()}"
PAUSE_MS = 50  # between two records, each of which is a request
GIVEN = dict(each.split("=") for each in sys.argv[2:])
LOGIN = {name: value for name, value in GIVEN.items() if name.startswith("sasl.")}
SETTINGS = {
    "bootstrap.servers": sys.argv[1],
    "security.protocol": "SASL_SSL" if LOGIN else "SSL",
    "ssl.ca.location": "ca.crt",
    **(LOGIN or {"ssl.certificate.location": "tls.crt", "ssl.key.location": "tls.key"}),
    "log_level": 2,  # above it, each failed connect is a line
}


def say(line):
    os.write(1, f"{line}\n".encode())


def report(event, error, message):
    if error:
        say(f"error {error!r}")
    else:
        say(f"{event} {message.partition()}:{message.offset()}:{message.value().decode()}")


def produce():
    producer = Producer(SETTINGS | GIVEN)
    number = 0
    stdin = select.poll()
    stdin.register(sys.stdin, select.POLLIN)
    while not stdin.poll(PAUSE_MS):
        producer.produce(
            "load", f"{NAME}-{number}", key=str(number), on_delivery=partial(report, "acknowledged")
        )
        producer.poll(0)
        number += 1
    producer.flush()
    say("flushed -")


def consume():
    consumer = Consumer(SETTINGS | {"group.id": NAME, "auto.offset.reset": "earliest"})
    consumer.subscribe(["load"])
    while True:
        if (message := consumer.poll(1)) is not None:
            report("consumed", message.error(), message)


threading.excepthook = lambda raised: say(f"error {raised.exc_value!r}")
threading.Thread(target=produce).start()
consume()

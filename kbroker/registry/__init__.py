"""The schema registry: Confluent's REST API over the topic `_schemas`.

A process of its own and an ordinary client of any Kafka. Knows nothing inside a broker.

    model, guids, records, state, replay    what the topic holds; pure
    write_back, upkeep                      what the topic has lost, and which of its configs would lose more; pure
    changes, registration                   what a request may change; pure
    topic, store                            the reader and the writer of the topic
    judging, service                        parsing and comparing on threads, between a read and a write
    access, requests, routes, app           HTTP
    site, server                            the listener
"""

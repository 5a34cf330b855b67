"""The schema registry: Confluent's REST API over the topic `_schemas`.

The registry is an ordinary Kafka client that uses no broker internals, so it works with any Kafka cluster.

    model, guids, records, state, replay    the topic's records and the state built from them (no I/O)
    write_back, upkeep                      restoring lost records, and finding unsafe topic configs (no I/O)
    changes, registration                   deciding which records a request writes (no I/O)
    topic, store                            the reader and the writer of the topic
    judging, service                        parsing and comparing on threads, between a read and a write
    stored_check, check_process             finding the stored schemas that cannot be used
    access, requests, routes, app           HTTP
    site, server                            the listener
"""

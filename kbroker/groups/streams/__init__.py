"""Streams groups (KIP-1071): members of Kafka Streams send their topology, and the broker assigns its tasks.

A task is one partition of one subtopology. Pure, as every group. Memory runs ahead of the log: each event's changes are
one `Save`.
"""

"""The runtime of all coordinators: shards of an internal topic, their logs and alarms, and calls between brokers.

Knows keys and records as text and bytes, and nothing of groups or transactions.
"""

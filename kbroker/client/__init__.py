"""A Kafka client on asyncio streams: connections, the cluster, admin calls, producing, consuming, lag and offset resets.

Talks to any Kafka since 2.4 in the versions both sides know. Knows no flags, terminals or tables: a failure is a
ClientError with one sentence and a `Cause`, to which the caller adds its own fix.
"""

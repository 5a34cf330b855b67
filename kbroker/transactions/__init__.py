"""Transactions: a pure state machine for each transactional id, its coordinator, and the ways to the partitions.

`replication.transaction_rules` has the checks of one partition. May not import `server`, `groups` or `net`.
"""

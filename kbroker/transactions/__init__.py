"""Transactions: the records of `__transaction_state`, and the end of transactions that Apache Kafka left open.

`storage.derived.transactions` has the transactions of one partition's log. May not import `server`, `groups` or `net`.
"""

"""The cluster's log on several brokers: Raft, with PySyncObj as its engine. `log.RaftLog` is the entry point.

A single broker imports none of it. Decision 0016 says which part of Raft is PySyncObj's, and why.
"""

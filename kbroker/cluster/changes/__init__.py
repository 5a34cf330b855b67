"""The entries of the list of administrative changes. A broker imports this package when it first needs an entry.

`effects` derives entries from commands, `entries` encodes and merges them, and `stored` keeps the list within its
limits. The list itself is a part of the cluster state, in `parts/changes.py`.
"""

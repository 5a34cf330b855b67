"""Groups of the consumer protocol (KIP-848): the broker assigns, and each member moves to its target by heartbeats.

Pure, as every group. Memory runs ahead of the log: each event's changes are one `Save`.
"""

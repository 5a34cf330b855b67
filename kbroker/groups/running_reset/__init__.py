"""Resets the offsets of a group that has members. Nothing here is imported before the first such request.

`checks` decides whether a reset may start, `reset` carries it out, and `outcomes` follows what the consumers do with the
new offsets. `members` and `revocation` hide the differences between the classic and the consumer protocol.
"""

"""Share partitions (KIP-932): locks on records at a partition's leader, and their state in `__share_group_state`.

Knows no wire versions and no sockets. The members of share groups belong to `groups`.
"""

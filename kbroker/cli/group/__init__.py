"""The `kbroker group` commands. `kbroker.client.progress` computes the lag and status, and plans the resets.

- `commands` defines the command group, `list` and `delete`.
- `describe` shows a group's members, its lag in each partition, and anything that blocks it.
- `time_lag` decides whether `list` and `describe` look up the time lag and status, and formats both.
- `hints` tells a user on a terminal which groups and partitions are behind or have lost records,
  and which command to run next.
- `offset_changes` has `reset-offsets` and `delete-offsets`, and `running_reset` the steps of `reset-offsets --running`.
- `resend` previews or resends a share group's dead-lettered records.
"""

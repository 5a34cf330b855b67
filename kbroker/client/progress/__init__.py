"""The progress of groups: their lag and status, and resets of their offsets.

- `group_status` decides whether a group is behind or stuck, and in which partitions. It uses the next five modules.
- `group_offsets` fetches the members and offsets of many groups, and finds the readers of a topic.
- `lag` computes the lag in offsets.
- `unread` finds the oldest unread record, whose age is the time lag.
- `gaps` finds the offsets that were deleted before a group read them.
- `group_watch` tracks how a group's offsets move between observations.
- `resets` plans and checks the new offsets of a reset. `running_resets` starts the reset of a group that has members,
  and `reset_outcomes` decides what that reset has achieved.
- `dead_letters` looks up a share group's dead-letter topic and its newest dead letters.
"""

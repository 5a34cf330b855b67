"""Resends the records for which a share group has dead letters, once each.

A *job* is a record that the group failed to process. A *receipt* is a record in a compacted topic, which shows that a
job was resent.

- `run` performs or previews the resending, and explains its stages.
- `jobs` decides for each dead letter which record is resent, or why none is. `trust` checks the dead letter's headers.
- `lookups` fetches the record at an offset, and finds the groups that read a topic.
- `receipts` stores which jobs were resent.
- `report` counts the outcomes, and explains them.
"""

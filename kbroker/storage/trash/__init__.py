"""The trash: what deletions have removed, kept for `kbroker trash restore`. `retention/trash_keeper.py` empties it.

Nothing in the trash is served, replicated or recovered. A broker may drop any of it at any time, so no replication rule
depends on it. docs/internals/design-trash.md explains the design.

- `trash` combines the kinds of content, which share a `folder`.
- `topics` has the replicas of deleted topics, each with an `extent`. `markers` records the topics themselves.
- `records` has the records that existing topics have deleted early. `expiry_check` compares them with the recent
  `retentions`.
- `offsets` has the offsets of deleted topics and groups, and `offsets_file` their format.
- `reading` reads and checks the batches of kept segments.
"""

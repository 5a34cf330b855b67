"""The mirror: copies topics and the offsets of groups from another cluster, offset for offset. An ordinary client of both.

`topics`, `batches` and `offsets` decide purely. `topic_sync`, `copier` and `group_sync` act on that, and `following` runs
the three. All lasting state is at the target: the topics' marks, the ends of their logs, and the `notes`.
"""

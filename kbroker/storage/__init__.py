"""The logs on one broker's disk. This package does not use asyncio, the network or the cluster state.

- `directory` is a log directory. It uses `identity`, `health`, `partition_folders` and `removal`.
- `log` is the log of one partition. Its state is owned by `active_segment`, `segment_list`, `log_start`, `log_writer`,
  `derived/` and `flushing/`. `log_saving` writes its derived files. All logs of a directory share a `context`.
- `retention`, `truncation` and `compaction/` remove records, and `expiry` has the rule of retention. `salvage` copies
  committed records before a truncation.
- `trash/` keeps deleted topics and records for a while, so that they can be restored.
- `sifting` hides the batches that compaction has emptied from consumers.
- `journal/` makes the small writes of all logs durable with one fsync.
- `checkpointer` syncs the logs periodically, and `checkpoints/` stores the offsets up to which they are synced.
- `pacing/` spreads out background writes, so that a producer's fsync does not wait behind a burst of them.
- `recovery/` opens the logs at startup, and `checks/` looks for damage while the broker runs.
- `segments/` implements the segment files and their indexes, and `files/` the access to the file system.
"""

"""One broker's disk. No asyncio, no network, no cluster.

- `directory`: a log directory, with its `identity`, its `health`, its `partition_folders` and its `removal`s
- `log`: a `PartitionLog`. Its state is owned by `active_segment`, `segment_list`, `log_start`, `log_writer`, `derived/`
  and `flushing/`. `log_saving` writes its derived files. All logs of a directory share a `context`
- `retention`, `truncation` and `compaction/` take records out; `salvage` keeps those that were committed
- `sifting` keeps the batches that compaction has emptied from consumers
- `journal/` makes the small writes of all logs durable with one fsync
- `checkpointer` syncs the logs from time to time; `checkpoints/` has the files that say how far
- `pacing/` spreads background writes, so that no fsync of a producer waits behind a burst
- `recovery/` opens what the last run has left; `checks/` looks for damage while the broker runs
- `segments/` has the files of batches and their indexes, `files/` the file system itself
"""

"""One broker's disk. No asyncio, no network, no cluster.

- `directory`: a log directory, its lock and its partitions' folders; `health`: whether it may be written
- `log`: a `PartitionLog`. Its state is owned by `segments` (of `segment` and `index`), `derived` (epochs, producers,
  transactions) and `log_start`. All logs of a directory share a `context`
- `last_run` replays the journal and has `recovery` open each folder after a stop
- `retention` decides which segments go; `compaction` keeps each key's last record
- `unwritten` has the batches that are not in the file yet; `write_threads` write the large ones; `write_back` follows
- `unsynced` knows which files the next fsync must cover; `flusher` has threads do it
- the `journal` makes the small writes of all logs durable with one fsync
- `checkpointer` saves logs now and then, and at a stop; `offset_checkpoints` are four files, each a `checkpoint_file`
- `removal` removes deleted files after their delay; the `reserve` has the space that freeing a full disk needs
- `checks` look for damage in logs that are in use
- `disk` opens all data files
"""

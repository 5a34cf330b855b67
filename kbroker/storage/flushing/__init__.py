"""The parts with which each `LogWriter` takes batches to the disk. Knows a log only by protocols.

- `write_threads` write the large batches; `write_back` follows
- `tails` keep small ones in memory while the journal syncs them, within the disk space of `tail_reserve`
- `unsynced` knows which files the next fsync must cover; `flusher` has threads do it, when `gathering` says
"""

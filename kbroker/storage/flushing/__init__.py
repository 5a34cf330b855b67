"""The way of an appended batch to the disk. Knows a log only by protocols.

- `unwritten` has the batches that are not in the file yet; `write_threads` write the large ones; `write_back` follows
- `tails` keep small ones in memory while the journal syncs them, within the disk space of `tail_reserve`
- `unsynced` knows which files the next fsync must cover; `flusher` has threads do it, when `gathering` says
"""

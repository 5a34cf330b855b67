"""The components that a `LogWriter` uses to write and sync batches. They access a log only through protocols.

- `write_threads` writes large batches in threads. `write_back` starts the kernel's write-back when fsync is off.
- `write_buffers` buffers small batches in memory while the journal makes them durable. `write_buffer_reserve` reserves
  disk space for these buffers.
- `unsynced` tracks the files that a log's next flush must sync.
- `flusher` schedules the flushes, and `gathering` decides whether a leader's flush should wait for others.
"""

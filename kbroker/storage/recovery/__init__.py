"""Opens what an earlier run has left in a log directory. Knows files and checkpoints, and no `PartitionLog`.

- `last_run` applies the rules of `files.durable`, replays the journal, and takes each log through the next three steps
- `listing` finds a folder's segments, and `tail` checks their batches from the recovery point on
- `gaps` knows which offsets may be missing because of compaction
- `verdict` decides from what was expected and what was found where a log starts and ends
"""

"""State that follows from a log's batches, and the files that cache it. Reads segments and never changes them.

- `state`: `DerivedState` owns all of it for one log
- `epochs`: the leader epochs
- `producers` and their `snapshots`
- `transactions`, the index of the `aborted` ones, and their `transaction_files`
"""

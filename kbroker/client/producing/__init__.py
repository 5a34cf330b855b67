"""Writes records to a cluster.

- `producer` sends records to one topic, and chooses their partitions. `transactional_producer` writes to several
  partitions in one transaction.
- `partitioners` has the two key hashes, and decides which one a topic gets, from the keys that `newest_keys` samples.
  Before a tombstone is sent, `oldest_keys` checks whether partitions were added.
  `key_schemas` compares those keys with the schema of new keys.
- `bodies` holds encoded records, and `partition_queue` joins a partition's waiting records into its next batch.
- `batch_sender` sends the batches to their leaders, and decides which failures are retried.
- `topic_writer` writes batches with their original offsets, for a restore or a mirror.
"""

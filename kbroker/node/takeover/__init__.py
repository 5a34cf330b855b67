"""Takes over a log directory that Apache Kafka wrote, at the first startup of a standalone broker.

- `steps` creates the topics and opens their logs.
- `topics` derives the topics from the partition folders.
- `emptied_start` preserves a log start offset that recovery would otherwise raise.
- `remote_records` refuses a directory whose older records are in Kafka's tiered storage.
- `metadata` takes over the ACLs and group configs, which `metadata_log` reads from Kafka's metadata log.
"""

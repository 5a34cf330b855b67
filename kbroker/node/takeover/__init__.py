"""The takeover of a log directory that Apache Kafka wrote. Storage knows nothing of it.

- `steps` does it, at the first start of a single broker
- `topics` derives the topics from the folders; `emptied_start` keeps a start offset that recovery would lose
- `metadata` takes over the ACLs and the configs of groups, which `metadata_log` reads from Kafka's own log
"""

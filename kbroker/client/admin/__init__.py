"""Admin calls: the requests that describe or change topics, groups, users and brokers.

- `topic_changes` creates, grows and deletes topics.
- `topics_and_configs` has the calls for configs and offsets. `config_sources` lists where a config's value can come from.
- `topic_description` collects a topic's partitions and offsets for display. `hidden_topics` finds the topics that ACLs
  hide from the user.
- `positions` resolves a time, an offset or a distance from the end to offsets, and `position_text` parses such a
  position. `isolation` finds the aborted batches that read_committed skips.
- `groups` lists, describes and deletes groups, and manages their committed offsets. `group_kinds` describes each type
  of group.
- `share_offsets` manages a share group's start offsets, and `share_retries` lists its records that wait for redelivery.
- `acls`, `quotas`, `users` (SCRAM) and `transactions` have the calls for those resources. `topic_access` works out who
  may read a topic, and `acl_commands` writes the command that creates or removes an ACL.
- `maintenance` deletes records, elects leaders and accepts data loss. `moves` asks the controller to balance replicas
  or to remove brokers.
- `replication_factor` starts a change of the replication factor, considering racks and disk space. It uses the
  reassignments of `replicas`.
- `log_dirs` describes disks and replica sizes, `segments` a topic's segments, and `tiers` its local and remote parts.
- `backups` requests restore points, and warns about what the backup omits.
- `survey` collects what all brokers report about the cluster, which `client/monitoring/health.py` evaluates.
- `controller_search` asks the brokers in a metadata log whether their cluster still has a controller.
- `partial_changes` has the errors for a change that the brokers accept for only some topics or partitions.
"""

"""Finds the consequences of a change before it is made, for the command line, the console and `kbroker apply`.

- `consequences` decides the warnings for a change to a topic, a group or the brokers' configs.
- `retention` counts the records that a change of configs would delete.
- `restore_points` finds out whether a change of configs would delete restore points.
- `broker_layers` resolves a broker's configs before and after a change, for both of them.
- `added_partitions` finds the groups that may skip records when partitions are added.
- `deletions` finds what deleting a topic, its records or a group would lose, and what would prevent the deletion.
- `expiry` finds the age at which a topic deletes a record, so that a producer can warn about old timestamps.
- `lockouts` finds the users that new ACLs would lock out.
- `unknown_names` detects names of groups, users and topics that may be mistyped.
"""

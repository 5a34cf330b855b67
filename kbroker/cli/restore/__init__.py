"""Restores a topic into a running cluster, by sending its batches to the leaders of a new, locked topic.

`kbroker backup restore` and `kbroker trash restore` (in `cli/trash/`) differ in their source, and share these parts:

- `goal` holds the common options, and `rights` checks the ACL permissions before anything changes.
- `expiry` refuses a restore whose records would mostly expire again.
- `target` creates the target topic, and replaces a topic of the same name.
- `sending` sends the batches, `meter` shows the progress, and `offsets` commits the groups' offsets.

The other modules read from a bucket, for `kbroker backup restore`:

- `command` declares the options, `wish` holds their values, and `run` performs the steps.
- `origin` chooses the restore point, and the topic if several topics have had the same name.
- `saved_topic` checks and configures the target topic. `tiering` decides when each tiered storage config is set.
- `copying` reads the batches, and `gaps` lists the offsets that --allow-partial skipped.
"""

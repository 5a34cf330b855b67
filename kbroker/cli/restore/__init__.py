"""`kbroker backup restore`: reads one topic from a bucket, and sends its batches to the leaders of a running cluster.

- `command` declares the options, `wish` holds their values, and `run` performs the steps.
- `origin` chooses the restore point, and the topic if several topics have had the same name.
- `rights` checks the ACL permissions before anything changes.
- `target` creates and configures the target topic. `tiering` decides when each tiered storage config is set.
- `copying` sends the batches, and `gaps` lists the offsets that --allow-partial skipped.
"""

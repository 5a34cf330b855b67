"""Retention by disk usage (`kbroker.retention.disk.percent`), and early segment rolls that protect the whole disk.

The code calls the disk usage limit the *threshold*. `disk_retention` has the main loop. If the option is set, `threshold`
measures with `survey`, decides with `feedback`, and deletes through `deletions`. Tiered topics lose no records:
`offloading` deletes the local copies of their archived segments, even if the option is not set. `temporary_files` limits
the broker's other files.

Retention by a topic's own limits is in `storage/retention.py`.
"""

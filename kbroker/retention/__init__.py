"""Retention by disk usage (`kbroker.retention.disk.percent`), and segments that roll for the disk as a whole.

`disk_retention` has the loop. It measures with `survey`, decides with `feedback`, and deletes through `deletions`.
Tiered topics lose no records: `offloading` drops their sealed segments, also without the option.
`temporary_files` bounds the broker's other files. Retention by a topic's own limits is in `storage/retention.py`.
"""

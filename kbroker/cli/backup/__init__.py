"""The `kbroker backup` commands, except for `kbroker backup restore`, which is in `cli/restore/`.

- `commands` defines the command group, and `list` and `verify`, which read a bucket without a cluster.
- `now` asks a running cluster to write a restore point.
"""

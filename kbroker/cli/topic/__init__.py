"""The `kbroker topic` commands.

- `commands` defines the command group, `create`, `list`, `describe`, `delete` and `alter`.
- `replication_factor` validates, starts and waits for the reassignments of `alter --replication-factor`.
- `stored_data` has `size` and `delete-records`.
- `write_rates` has `rates`.
"""

"""The `kbroker group` commands."""

"""The `kbroker backup` commands."""

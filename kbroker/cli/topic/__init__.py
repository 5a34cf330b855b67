"""The `kbroker topic` commands."""

"""`kbroker dev`, which runs a cluster on this machine."""

"""Brokers as child processes on one machine, for `kbroker dev` and `kbroker.testing.Cluster`."""

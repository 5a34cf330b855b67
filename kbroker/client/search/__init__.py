"""Browses and filters a topic's records, for the console and for `kbroker consume`."""

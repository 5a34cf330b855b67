"""Reads records from a cluster, with or without a consumer group."""

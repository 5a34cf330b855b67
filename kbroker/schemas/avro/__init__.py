"""Avro schemas, read, printed and compared as Java's library does it (decision 0039)."""

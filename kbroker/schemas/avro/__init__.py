"""Avro schemas, read, printed and compared as Java's library does it. Python's library serves only the codecs."""

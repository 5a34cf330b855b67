"""SASL mechanisms as plain objects, bytes in and bytes out, and the sources of users and keys. Knows no Kafka frames."""

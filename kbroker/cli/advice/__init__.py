"""The hints and suggested commands in the command line's error messages.

- `fixes` formats a client error, and decides which flag or subcommand to suggest for its cause.
- `grants` builds the `kbroker acl allow` command to suggest when the brokers deny a request.
- `kafka_hints` suggests kbroker's equivalent when a user types an option or subcommand of Kafka's tools or kcat.
- `proposals` remembers the running subcommand and its connection, which suggested commands repeat.
"""

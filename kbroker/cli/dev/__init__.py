"""`kbroker dev`, which runs a cluster on this machine.

- `command` has the options, starts each broker as a child process, shows its log, and stops it.
- `services` starts the console and the schema registry at their first connection, and runs `kbroker apply`.
- `registry` runs the schema registry inside the console's process.
- `client_files` writes the client configuration files of `--secure`, and the instructions for them.
"""

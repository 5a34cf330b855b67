"""The parts of `kbroker start` that concern the process and its host. The command itself is in `cli/start.py`.

- `process` sets up descriptor and memory limits, garbage collection, signals and the event loop.
- `permissions` hides the existing data of a secured broker from other local users.
- `predecessor` waits for the previous broker of the data directory to exit.
- `advertised` finds the host name that a broker advertises by default, and checks the advertised ports.
"""

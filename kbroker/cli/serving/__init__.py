"""The parts of `kbroker start` that concern the process and its host. The command itself is in `cli/start.py`.

- `process` sets up descriptor and memory limits, garbage collection, signals and the event loop.
- `predecessor` waits for the previous broker of the data directory to exit.
- `advertised` finds the host name that a broker advertises by default, and checks the advertised ports.
"""

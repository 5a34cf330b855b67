"""The entry point of `python -m kbroker` and of the `kbroker` command."""

from __future__ import annotations

import atexit
import gc


def main() -> None:
    """Run the command line."""
    # With Python's default of 700 new objects, the collector scans the modules and each chunk of records several times.
    gc.set_threshold(20_000)
    from kbroker.cli import main as command_line

    # Skip the garbage collections at interpreter exit, which walk all modules and make a short command a tenth slower.
    atexit.register(gc.freeze)
    command_line()


if __name__ == "__main__":
    main()

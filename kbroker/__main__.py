"""`python -m kbroker` and the `kbroker` command. Hands over to the command line; knows nothing else."""

from __future__ import annotations

import atexit
import gc


def main() -> None:
    """Run the command line."""
    from kbroker.cli import main as command_line

    # Python's last collections would walk all modules, which adds a tenth to a short command.
    atexit.register(gc.freeze)
    command_line()


if __name__ == "__main__":
    main()

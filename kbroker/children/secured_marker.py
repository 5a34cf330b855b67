"""The marker file of a secured cluster's data directory (see `secured`). Every broker looks for it at startup."""

from __future__ import annotations

import posix

MARKER_FILE = "kbroker-secured.txt"


def is_secured(data_dir: str) -> bool:
    """Tell whether a secured cluster has used this data directory."""
    return posix.access(f"{data_dir}/{MARKER_FILE}", posix.F_OK)

"""The child process of `stored_check.py`, which parses schemas as the registry parses stored ones.

Each line on stdin is a schema in JSON: its type, its text, and the texts of its references by name. The reply is a line
with a JSON string, which says why the schema cannot be used and is empty for a usable one. The process exits when stdin
closes.
"""

from __future__ import annotations

import json
import os
import sys
from contextlib import suppress

from kbroker.schemas import MissingLibrary, ParserFailed, SchemaError, parse

NICENESS = 10
REASON_CHARACTERS_MAX = 500  # a longer reason is truncated


def serve() -> None:
    """Reply to each line on stdin. If the parsers cannot run at all, exit with the reason on stderr."""
    with suppress(OSError):
        os.nice(NICENESS)
    for line in sys.stdin.buffer:
        reason = ""
        try:
            parse(*json.loads(line), is_new=False)
        except (MissingLibrary, ParserFailed) as error:
            sys.exit(str(error))
        except SchemaError as error:
            reason = str(error)
        except Exception as error:  # noqa: BLE001 - an error boundary: the other schemas are still checked
            reason = repr(error)
        try:
            os.write(sys.stdout.fileno(), f"{json.dumps(reason[:REASON_CHARACTERS_MAX])}\n".encode())
        except BrokenPipeError:  # the registry was killed
            return

"""Runs `kbroker mirror` with the release's source, login and patterns: `python3 -m mirror follow`, `status` or `promote`.

`follow` is started again whenever a cluster does not answer. The container must stay up without its source, since a
forced promotion is run in it. Its readiness probe tells whether the mirror runs.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence

from commands import client_login, wanted

SOURCE = "/mnt/source"  # the properties may name certificates beside them
RETRY_S = 5
USAGE_ERROR = 2


def command(verb: str, given: Sequence[str]) -> list[str]:
    """Return the command line. Given exclusions add to those of the values, and given topics replace theirs."""
    words = ["kbroker", "mirror", verb, *client_login(), *wanted()["exclusions"]]
    if "--force" not in given:
        words.append("--from=source.properties")
    if not any(each.startswith(("-t", "--topic")) for each in given):
        words += wanted()["topics"]
    return [*words, *(wanted()["following"] if verb == "follow" else ()), *given]


def follow(words: list[str]) -> int:
    # The container's first process ignores a signal without a handler. Its end takes the mirror along, which is safe.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    while subprocess.call(words) != USAGE_ERROR:
        print(f"the mirror has exited and will restart in {RETRY_S} s", flush=True)
        time.sleep(RETRY_S)
    return USAGE_ERROR


def main(verb: str = "status", *given: str) -> int:
    words = command(verb, given)
    os.chdir(SOURCE)
    return follow(words) if verb == "follow" else subprocess.call(words)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))

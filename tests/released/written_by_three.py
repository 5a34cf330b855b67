"""Make the archives of `data/N/three`: this version opens those of the format before, and stores all that it adds.

python -m tests.released.written_by_three 3
"""

from __future__ import annotations

import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

from tests.faults.clusters import eventually
from tests.released import archives
from tests.released.checks import produce, write_more
from tests.released.cluster_contents import cluster_contents
from tests.released.three_brokers import Leaders, opened
from tests.released.written import LARGE, THROTTLED, TOPIC, Writer

HOUR_MS = 3_600_000
COMPACTION_SECONDS = 5


def write(earlier: str, folder: Path, *, killed: bool) -> dict[str, Any]:
    """Write on, compact and repair. A cluster that is `killed` is in the middle of a second repair."""
    data, before = archives.unpack(earlier, folder)
    with opened(data):
        pass  # all brokers register their feature level
    (data / f"broker-1/rolled-0/{4:020}.log").unlink()
    with opened(data, log_cleaner_backoff_ms=100, kbroker_repair_bytes_per_second=1024) as (cluster, wires):
        eventually(lambda: "replica repaired" in cluster[1].log(), "the repair")
        leaders, writer = partial(Leaders, wires), Writer(wires[0])
        write_more(cluster_contents(wires), leaders())
        newest = before["records"]["compacted:0"][-1][1]
        for hours in range(1, 4):
            produce(leaders(), "compacted:0", "rolls", timestamp=newest + hours * HOUR_MS)
        writer.configure(TOPIC, "empty", dict.fromkeys(THROTTLED, ""))
        time.sleep(COMPACTION_SECONDS)
        expected = cluster_contents(wires) | {"logins": before["logins"]}
        if killed:
            cluster.kill(1)
            (data / f"broker-1/five-0/{0:020}.log").write_bytes(b"")
            cluster.start(1)
            eventually(lambda: "repair begins" in cluster[1].log(latest=True), "the next repair")
            cluster.kill(1)
        take_snapshot(writer, data / "broker-0/cluster/raft.journal")
        if killed:
            cluster.kill()
    return expected


def take_snapshot(writer: Writer, journal: Path) -> None:
    size = 0
    while size <= (size := journal.stat().st_size):
        writer.configure(TOPIC, "empty", dict.fromkeys(THROTTLED, LARGE))
    writer.configure(TOPIC, "empty", dict.fromkeys(THROTTLED, ""))


if __name__ == "__main__":
    number = int(sys.argv[1])
    for end in ("clean", "killed"):
        writing = partial(write, f"{number - 1}/three/{end}", killed=end == "killed")
        archives.keep_cluster(archives.FOLDER / f"{number}/three/{end}.tar.xz", writing)

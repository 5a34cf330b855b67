"""Finds the topics that were written during a test, for the timeout message of `wait_for_records`.

The application's input is one of these topics, and output that went to the wrong topic is another. Tests share a broker,
and taking every topic's offsets before each test would slow down the tests that pass. The topics are therefore found by
their records' timestamps, and only after a wait has failed.
"""

from __future__ import annotations

import time
from difflib import SequenceMatcher

from kbroker.client.admin.topics_and_configs import offsets_at
from kbroker.testing.client import Client

# A shared cluster can have any number of topics. Those whose names are most like the awaited topic's are examined.
TOPICS_MAX = 500


async def written_besides(client: Client, topic: str, age_seconds: float) -> list[str]:
    """Return the other topics that have a timestamp in the last `age_seconds`, with the most similar names first."""
    since_ms = int((time.time() - age_seconds) * 1000)
    listed = {each.name or "": each for each in (await client.metadata(None)).topics if not each.is_internal}
    names = sorted(
        listed.keys() - {topic}, key=lambda name: (-SequenceMatcher(a=name, b=topic).ratio(), name)
    )
    wanted = {
        (name, each.partition_index): since_ms
        for name in names[:TOPICS_MAX]
        for each in listed[name].partitions
        if each.leader_id >= 0
    }
    written = {name for (name, _), each in (await offsets_at(client, wanted)).items() if each.offset >= 0}
    return [name for name in names if name in written]

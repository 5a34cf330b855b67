"""Delay a read-only request until the earlier requests on its connection have been answered.

Responses are sent in order, so a response that is computed early could show an older state than the one before it.
Clients do not expect that, because Kafka serves a connection's requests one at a time. For example, Java's consumer
overwrites the high watermark of a Fetch with the end offset of the next ListOffsets. The lag then becomes negative, and
Kafka Streams waits forever.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kbroker.cooperative import Steps, wait_for_value, with_timeout
from kbroker.net.buffers import SHARED_SIZE
from kbroker.net.responses import ResponseQueue
from kbroker.seams import Clock
from kbroker.server.call import NO_RESPONSE
from kbroker.server.large_requests import is_work

# A larger request is not delayed, because while waiting it would hold too much of the shared memory budget.
REQUEST_BYTES_MAX = SHARED_SIZE
# The maximum delay, which equals the longest wait of a Fetch. A limit is needed because a paused connection may not
# notice that its client has disconnected.
WAIT_SECONDS_MAX = 60.0


def after_earlier(responses: ResponseQueue, clock: Clock, handle: Callable[[], Any]) -> Steps[Any]:
    """Call `handle` once the connection's earlier responses are sent, and return its result."""
    yield with_timeout(clock, WAIT_SECONDS_MAX, wait_for_value(responses.when_first))
    if not responses.open:
        return NO_RESPONSE
    # The last slot in the queue belongs to this request, because no later request has been read.
    slot = responses.waiting[-1]
    # As in Kafka, the request's measured time excludes the wait for earlier requests.
    if slot.meter is not None:
        slot.measure(slot.meter, slot.meter.now())
    result = handle()
    return (yield from result) if is_work(result) else result

"""Let a request that reads the broker's state begin after the earlier requests of its connection are answered.

Responses leave in order, so one that is computed early would show an older state than the response before it. Clients rely
on Kafka, which serves one request of a connection at a time: Java's consumer overwrites the high watermark of a Fetch
with the end offset of the next ListOffsets, and Kafka Streams then waits for ever for a lag that is not negative.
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

# A larger request begins at once: while it waited, it would keep much of the memory budget from other connections.
REQUEST_BYTES_MAX = SHARED_SIZE
# The longest wait, which is that of a Fetch. A connection that is not read from may not see its peer's end.
WAIT_SECONDS_MAX = 60.0


def after_earlier(responses: ResponseQueue, clock: Clock, handle: Callable[[], Any]) -> Steps[Any]:
    """Call a handler once the responses before its own are sent, and return its answer."""
    yield with_timeout(clock, WAIT_SECONDS_MAX, wait_for_value(responses.when_first))
    if not responses.open:
        return NO_RESPONSE
    slot = responses.waiting[-1]  # its own: no later request has been read
    if slot.meter is not None:  # as in Kafka, the time of a request leaves out the wait for those before it
        slot.measure(slot.meter, slot.meter.now())
    answer = handle()
    return (yield from answer) if is_work(answer) else answer

"""Makes `records` wait for the open transactions that hide records.

An open transaction hides its own records and all later records of the partition. A commit also returns before its
markers are written. A test that reads at that moment would see too few records, and could pass because of it. `records`
therefore waits until the records that exist when it is called are no longer hidden. It does not wait for later records,
so an application that always has a transaction open does not block it.
"""

from __future__ import annotations

from collections.abc import Callable

from kbroker.testing.messages import Hidden
from kbroker.testing.waiting import poll, running_library

__tracebackhide__ = True

# Markers take milliseconds, and Kafka Streams commits every 100 ms. The rest is a reserve for a busy machine.
TRANSACTION_WAIT_SECONDS = 3.0


def wait_until_visible(
    hidden: list[Hidden],
    find: Callable[[], list[Hidden]],
    describe: Callable[[list[Hidden]], str],
    pause_max: float,
) -> None:
    """Wait until the `hidden` records are committed or aborted. Raise TimeoutError if that takes too long.

    `find` returns the partitions that have hidden records now, and `describe` names their transactions.
    """
    ends = {index: end for index, _, end in hidden}

    def is_visible() -> bool:
        nonlocal hidden
        hidden = [(index, stable, end) for index, stable, end in find() if stable < ends.get(index, 0)]
        return not hidden

    if poll(is_visible, TRANSACTION_WAIT_SECONDS, pause_max):
        return
    wait = "await `wait_for_records_async`" if running_library() else "call `wait_for_records`"
    raise TimeoutError(
        f"{describe(hidden)} Commit or abort the transaction first, or {wait} if the application commits later. "
        'To read only up to the transaction, pass `isolation="read_committed"`. To include open and aborted '
        'transactions, pass `isolation="read_uncommitted"`.'
    )

"""`Proposals`: tracks this broker's commands from `propose` until their callback, which is always called.

A proposal is sent again to each new leader until it is applied or times out. `StateMachine` ignores the duplicates.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Any

from kbroker.cluster.peers import PAYLOAD_BYTES_MAX, QUEUED_BYTES_MAX
from kbroker.cluster.raft import machine
from kbroker.cluster.raft.machine import Outcome, Proposal
from kbroker.cooperative import Resume
from kbroker.errors import ErrorCode, KafkaError
from kbroker.observe import logs
from kbroker.seams import Clock

logger = logs.get_logger("cluster")

# How long a proposal may wait. This is half of a client's default request timeout, and allows for several elections.
TIMEOUT_SECONDS = 15.0
# Time without progress after which proposals are sent to the same leader again.
RESEND_SECONDS = 3.0
# The longest time that a proposal's callback waits for the other brokers to apply the command too. It waits because the
# client may send its next request to any broker.
SETTLE_SECONDS = 0.25
# Maximum size of a command, which must fit into one message between brokers. For scale, a command that creates a topic
# needs about 4 bytes per partition.
COMMAND_BYTES_MAX = PAYLOAD_BYTES_MAX - (1 << 20)
# Limits on pending proposals, which must all fit into one connection's send queue. Further proposals fail, and clients
# retry.
WAITING_MAX = 10_000
WAITING_BYTES_MAX = QUEUED_BYTES_MAX // 2


@dataclass(frozen=True, slots=True)
class _Waiting:
    """A proposal that is not applied yet."""

    command: bytes
    done: Resume
    deadline: float
    # For `propose_as_leader`, the term in which this broker led. None for a proposal that may be forwarded.
    term: int | None


def call_back(call: Callable[..., None], *facts: Any, fatal: tuple[type[Exception], ...] = ()) -> None:
    """Call a listener. Errors other than the `fatal` ones are only logged, so the log and other listeners continue."""
    try:
        call(*facts)
    except Exception as error:  # an error boundary: one failing listener must not stop the log
        if isinstance(error, fatal):
            raise
        logger.exception("listener of the cluster log failed", error)


class Proposals:
    """The pending proposals of this broker process, by sequence number."""

    def __init__(self, node_id: int, start_id: int, clock: Clock) -> None:
        self._identity = node_id, start_id
        self._clock = clock
        self._waiting: dict[int, _Waiting] = {}
        self._waiting_bytes = 0
        # Applied proposals whose callback waits for the other brokers to apply them: index, deadline, callback,
        # outcome.
        self._settling: deque[tuple[int, float, Resume, Outcome]] = deque()
        self._last_number = 0
        self._sent_number = 0
        self._resend_at = inf

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def due(self) -> float:
        """The next time at which an applied proposal stops waiting for the other brokers to apply it."""
        return self._settling[0][1] if self._settling else inf

    def add(self, command: bytes, done: Resume, term: int | None) -> None:
        """Queue a proposal, or fail it at once if it is too large or too many are pending.

        With a `term`, the proposal is valid only while this broker leads in that term.
        """
        if len(command) > COMMAND_BYTES_MAX:
            why = (
                f"the change is {len(command)} bytes, but the limit is {COMMAND_BYTES_MAX}. Split the request"
            )
            done(None, KafkaError(ErrorCode.POLICY_VIOLATION, why))
        elif len(self._waiting) >= WAITING_MAX or self._waiting_bytes + len(command) > WAITING_BYTES_MAX:
            done(
                None,
                KafkaError(
                    ErrorCode.REQUEST_TIMED_OUT,
                    "too many changes are waiting for the metadata log. Try again",
                ),
            )
        else:
            self._last_number += 1
            self._waiting[self._last_number] = _Waiting(
                command, done, self._clock.monotonic() + TIMEOUT_SECONDS, term
            )
            self._waiting_bytes += len(command)

    def send_again(self) -> None:
        """Mark all pending proposals as unsent, for example after the leader or the connection to it has changed."""
        self._sent_number = 0

    def take_unsent(self) -> list[bytes]:
        """Return the encoded proposals that must be sent or resent to the leader now, and mark them as sent."""
        now = self._clock.monotonic()
        if now >= self._resend_at:
            self.send_again()
        if self._sent_number == self._last_number:
            return []
        entries, after = [], 0
        for number, waiting in self._waiting.items():
            if number > self._sent_number:
                entries.append(machine.encode(Proposal(*self._identity, number, after, waiting.command)))
            after = number
        if len(entries) == len(self._waiting):
            self._resend_at = now + RESEND_SECONDS
        self._sent_number = self._last_number
        return entries

    def applied(self, index: int, outcome: Outcome) -> None:
        """Record that the entry `index` was applied. Proposals of other broker processes are ignored."""
        proposal = outcome.proposal
        if proposal is None or (proposal.broker, proposal.start_id) != self._identity:
            return
        if proposal.number not in self._waiting:
            return
        now = self._clock.monotonic()
        self._resend_at = now + RESEND_SECONDS
        waiting = self._remove(proposal.number)
        if waiting.term is None:
            self._settling.append((index, now + SETTLE_SECONDS, waiting.done, outcome))
        else:
            call_back(waiting.done, outcome.result, outcome.error)

    def skipped_to(self, last_number: int) -> None:
        """Complete the proposals up to `last_number`, which an installed snapshot already includes.

        A snapshot has no results, so commands fail with REQUEST_TIMED_OUT. Barriers succeed.
        """
        unknown = KafkaError(
            ErrorCode.REQUEST_TIMED_OUT,
            (
                "the change was applied while this broker was behind on the metadata log, so its result is "
                "unknown"
            ),
        )
        for waiting in [self._remove(number) for number in list(self._waiting) if number <= last_number]:
            call_back(waiting.done, None, unknown if waiting.command else None)

    def complete(self, settled_index: float) -> None:
        """Call the callbacks of the applied proposals up to `settled_index`, which the other brokers have applied too.

        The callback of a later proposal is called once it has waited for `SETTLE_SECONDS`.
        """
        settling = self._settling
        while settling and (settling[0][0] <= settled_index or settling[0][1] <= self._clock.monotonic()):
            _, _, done, outcome = settling.popleft()
            call_back(done, outcome.result, outcome.error)

    def expire(self) -> None:
        """Fail the proposals that have timed out."""
        now = self._clock.monotonic()
        if self._waiting and next(iter(self._waiting.values())).deadline <= now:
            why = (
                f"the change was not confirmed by a majority of the voters within {TIMEOUT_SECONDS:g} s. It "
                "may still be applied"
            )
            self._fail(lambda waiting: waiting.deadline <= now, KafkaError(ErrorCode.REQUEST_TIMED_OUT, why))

    def end_decisions(self, led_term: int | None) -> None:
        """Fail the `propose_as_leader` proposals of every term but `led_term`. Pass None if this broker does not lead."""
        self._fail(lambda waiting: waiting.term not in (None, led_term), KafkaError(ErrorCode.NOT_CONTROLLER))

    def close(self, error: KafkaError) -> None:
        """Deliver the results of the applied proposals, and fail all other proposals with `error`."""
        self.complete(inf)
        self._fail(lambda waiting: True, error)

    def _fail(self, chosen: Callable[[_Waiting], bool], error: KafkaError) -> None:
        for waiting in [self._remove(number) for number, each in list(self._waiting.items()) if chosen(each)]:
            call_back(waiting.done, None, error)

    def _remove(self, number: int) -> _Waiting:
        waiting = self._waiting.pop(number)
        self._waiting_bytes -= len(waiting.command)
        return waiting

"""`Accepted`: limits on the connections that claim to be a broker's and are not admitted yet. Knows no sockets."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from kbroker.seams import Clock, Timer

# Beyond either limit, the address with the most handshakes loses its oldest.
ACCEPTED_MAX = 64
ACCEPTED_PER_ADDRESS_MAX = 32
# A step of a TLS handshake is followed by a pause of so many times its duration: they get a quarter of the loop's time.
PAUSE_FACTOR = 3
# A step seems long if the process was suspended during it.
PAUSE_SECONDS_MAX = 0.05

Step = Callable[[], None]


class Handshake(Protocol):
    def close(self) -> None:
        """End the handshake, and remove it from `Accepted`."""


class Accepted:
    """The accepted handshakes by address. Addresses take turns at the steps of TLS, one step at a time."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        # The address whose turn is next comes first. Its oldest handshake comes first, with the step that waits.
        self._by_address: dict[str, dict[Handshake, Step | None]] = {}
        self._timer: Timer | None = None  # None: no step waits, and the last pause is over

    def __len__(self) -> int:
        return sum(map(len, self._by_address.values()))

    def add(self, ip: str, handshake: Handshake) -> None:
        """Count a handshake, and close another one if a limit is passed."""
        self._by_address.setdefault(ip, {})[handshake] = None
        largest = max(self._by_address.values(), key=len)
        if len(largest) > ACCEPTED_PER_ADDRESS_MAX or len(self) > ACCEPTED_MAX:
            next(iter(largest)).close()

    def remove(self, ip: str, handshake: Handshake) -> None:
        """Forget a handshake and its step. Idempotent."""
        group = self._by_address.get(ip, {})
        group.pop(handshake, None)
        if not group:
            self._by_address.pop(ip, None)

    def schedule(self, ip: str, handshake: Handshake, step: Step) -> None:
        """Call `step` when it is the handshake's turn."""
        self._by_address[ip][handshake] = step
        if self._timer is None:
            self._pause(0.0)

    def close(self) -> None:
        """Close all handshakes."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for handshake in [each for group in self._by_address.values() for each in group]:
            handshake.close()

    def _pause(self, seconds: float) -> None:
        self._timer = self._clock.call_at(self._clock.monotonic() + seconds, self._run_step)

    def _run_step(self) -> None:
        step = self._take_step()
        if step is None:
            self._timer = None
            return
        began = self._clock.monotonic()
        try:
            step()
        finally:
            self._pause(min((self._clock.monotonic() - began) * PAUSE_FACTOR, PAUSE_SECONDS_MAX))

    def _take_step(self) -> Step | None:
        for ip, group in list(self._by_address.items()):
            for handshake, step in group.items():
                if step is not None:
                    group[handshake] = None
                    self._by_address[ip] = self._by_address.pop(ip)
                    return step
        return None

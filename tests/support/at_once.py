"""`AtOnce`: a clock and threads for a restore's `Source` that need no real time."""

import asyncio


class AtOnce:
    """Threads that work in the caller's, and a clock that jumps to each timer."""

    now = 0.0

    def pool(self, name, threads_max):
        return self

    def run(self, work, done):
        try:
            outcome = work(), None
        except Exception as error:
            outcome = None, error
        done(*outcome)

    def monotonic(self):
        return self.now

    def call_at(self, when, call):
        self.now = when
        asyncio.get_running_loop().call_soon(call)

"""`Sharers`: stock share consumers of one queue."""

import itertools
from contextlib import ExitStack

from tests.compat.driver import CALL_LIMIT_S
from tests.support.waiting import eventually

_numbers = itertools.count(1)


class Sharers(ExitStack):
    """The consumers of one queue, and the records that they got: each value with its delivery count."""

    def __init__(self, client, queue):
        super().__init__()
        self.client, self.queue = client, queue
        self.got = []
        self.served = set()
        self.names = []

    def join(self):
        self.names.append(name := f"sharer-{next(_numbers)}")
        self.client.call(
            "share_join", self.queue.at, sharer=name, group=self.queue.name, topic=self.queue.name
        )
        self.callback(self.client.call, "share_leave", self.queue.at, sharer=name)
        self.callback(self.names.remove, name)

    def poll(self, **verdicts):
        """Let all consumers poll once, concurrently, and return the number of records that they received.

        Records are accepted unless `verdicts` names their value.
        """
        at, received_before = self.queue.at, len(self.got)
        polls = {
            name: self.client.begin("share_poll", at, sharer=name, verdicts=verdicts) for name in self.names
        }
        for name, poll in polls.items():
            records = poll.result(CALL_LIMIT_S)["records"]
            self.got += map(tuple, records)
            self.served.update([name] if records else ())
        return len(self.got) - received_before

    def work_until_done(self, **verdicts):
        def look():
            self.poll(**verdicts)
            return self.queue.lag()

        eventually(look, equals=0)

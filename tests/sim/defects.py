"""Defects that tests plant in the broker, to show that the simulation finds them. The broker has no switch for them."""

from __future__ import annotations

from contextlib import AbstractContextManager
from unittest.mock import patch

from kbroker.cluster.raft import messages
from kbroker.cluster.raft.outbox import Outbox

Defect = AbstractContextManager[object]


def vote_before_its_fsync() -> Defect:
    send = Outbox.send

    def send_votes_at_once(outbox, to, message):
        (Outbox.transmit if isinstance(message, messages.Vote) else send)(outbox, to, message)

    return patch.object(Outbox, "send", send_votes_at_once)

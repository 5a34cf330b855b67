"""The waits that the jobs of a backup yield for other brokers."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

from kbroker.cooperative import Resume, Wait
from kbroker.coordination.calls import Calls, Method
from kbroker.model import BrokerId


def answers(calls: Calls, method: Method[Any, Any], requests: Mapping[BrokerId, Any]) -> Wait:
    """Return a wait for calls to several brokers. Its result has the answer of each broker, or None."""
    found: dict[BrokerId, Any] = {}

    def answered(resume: Resume, broker: BrokerId, answer: Any) -> None:
        found[broker] = answer
        if len(found) == len(requests):
            resume(found, None)

    def begin(resume: Resume) -> None:
        if not requests:
            resume(found, None)
        for broker, request in requests.items():
            calls.call(broker, method, request, partial(answered, resume, broker))

    return begin

"""Let a handler wait at the gate of feature levels."""

from __future__ import annotations

from kbroker.cooperative import Awaited, Steps
from kbroker.errors import KafkaError
from kbroker.server.services import Services


def required(services: Services, level: int) -> Awaited[KafkaError | None]:
    """Begin to use a feature. Its value is the error of `FeatureGate.require`."""
    ended: Awaited[KafkaError | None] = Awaited()
    services.gate.require(level, ended)
    return ended


def use_level(services: Services, level: int) -> Steps[None]:
    """Return once a feature is in use. KafkaError as `FeatureGate.require` gives it."""
    if not services.gate.is_in_use(level) and (error := (yield from required(services, level))):
        raise error

"""Begin to use a feature level before the first record that needs it is written."""

from __future__ import annotations

from kbroker.cluster import features
from kbroker.cluster.commands import UseLevel
from kbroker.cooperative import Work
from kbroker.errors import ErrorCode, KafkaError
from kbroker.server.handlers.proposals import proposed_briefly
from kbroker.server.large_requests import result_of
from kbroker.server.services import Services


def use_level(services: Services, level: int) -> Work[None]:
    """Return once older versions are kept out of the cluster.

    KafkaError: UNSUPPORTED_VERSION while an older broker is registered, COORDINATOR_NOT_AVAILABLE without a majority.
    """
    state = services.cluster.state
    features.check(UseLevel(level), state.brokers.values())
    if state.level_in_use < level:
        yield from result_of(proposed_briefly(services, UseLevel(level), 1))
        features.check(UseLevel(level), state.brokers.values())
    if state.level_in_use < level:
        raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)

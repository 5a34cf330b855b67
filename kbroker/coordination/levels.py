"""Begin to use a feature level for records that no request has asked for."""

from __future__ import annotations

from collections.abc import Callable

from kbroker.cluster.commands import UseLevel
from kbroker.cluster.log import ReplicatedLog
from kbroker.errors import ErrorCode

Done = Callable[[ErrorCode], None]


def when_in_use(cluster: ReplicatedLog, level: int, done: Done) -> None:
    """Call `done` once older versions are kept out of the cluster; at once if they are.

    Its errors: UNSUPPORTED_VERSION while an older broker is registered, COORDINATOR_NOT_AVAILABLE without a majority.
    """

    def proposed(*_: object) -> None:
        in_use = cluster.state.level_in_use >= level
        done(ErrorCode.NONE if in_use else ErrorCode.COORDINATOR_NOT_AVAILABLE)

    if cluster.state.level_in_use >= level:
        done(ErrorCode.NONE)
    elif cluster.state.feature_level < level:
        done(ErrorCode.UNSUPPORTED_VERSION)
    else:
        cluster.propose(UseLevel(level), proposed)

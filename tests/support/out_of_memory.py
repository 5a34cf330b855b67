"""Injects a MemoryError while a broker applies its metadata log."""

from __future__ import annotations

from kbroker.cluster.state import ClusterState


def out_of_memory(*arguments: object, **options: object) -> None:
    raise MemoryError


def fail_once(state: ClusterState, kind: type) -> None:
    """Raise MemoryError for the next command of this kind. Later commands would succeed."""
    handler = state._handlers[kind]

    def fail(command: object, change: object) -> None:
        state._handlers[kind] = handler
        raise MemoryError

    state._handlers[kind] = fail

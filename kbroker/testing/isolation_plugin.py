"""The pytest plug-in behind `kbroker_isolate`, which tells the session's broker when each test begins and ends.

It is registered only if the option is set. A test begins with an autouse fixture, which pytest sets up after all
fixtures with a wider scope, and before the project's function-scoped fixtures. A test therefore sees what its own
fixtures wrote, and the first test of a module sees no more than the later tests.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pytest

from kbroker.provisioning.files import Files
from kbroker.testing.contents import Contents
from kbroker.testing.isolation import Isolation


class IsolationPlugin:
    """Isolates the tests that use the topics from the `kbroker_apply` files."""

    def __init__(self) -> None:
        self._isolation: Isolation | None = None
        self._is_in_test = False

    def watch(self, broker: Contents, paths: Sequence[str]) -> None:
        """Isolate the topics that these files declare on the session's broker."""
        self._isolation = broker._isolate([topic.name for topic in Files.at(paths).definitions.topics])
        if self._is_in_test:  # the test has requested the broker with `getfixturevalue`
            self._isolation.begin_test()

    @pytest.fixture(autouse=True)
    def _kbroker_isolate(self) -> Iterator[None]:
        if self._isolation is not None:
            self._isolation.begin_test()
        self._is_in_test = True
        yield
        self._is_in_test = False
        if self._isolation is not None:
            self._isolation.end_test()

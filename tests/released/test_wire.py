"""The first promise, for clients: each API and version that a release advertises is still answered (tables/apis.tsv).

What a release answered well is answered well; what it refused, a later one may do.
"""

from __future__ import annotations

import pytest

from tests.released import tables
from tests.released.responses import Asker, advertised


@pytest.mark.slow
def test_every_api_and_version_is_advertised_and_answered(broker):
    released = {
        (int(key), name, int(version)): outcome for key, name, version, outcome in tables.read("apis")
    }
    with broker.wire() as wire:
        ranges = advertised(wire)
        missing = [
            f"{name} {version}"
            for key, name, version in released
            if key not in ranges or not ranges[key][0] <= version <= ranges[key][1]
        ]
        assert not missing, f"no longer advertised: {', '.join(missing)}"
        found = {(key, version): outcome for key, version, outcome in Asker(wire).outcomes(ranges)}

    broken = [
        f"{name} {version}: {found[key, version]}"
        for (key, name, version), outcome in released.items()
        if outcome == "ok" != found[key, version]
    ]
    assert not broken, f"answered well by the release, and now refused: {', '.join(broken)}"


def test_log_levels_are_read_and_changed_as_broker_loggers(broker):
    loggers = {"resource_type": 8, "resource_name": "0", "configuration_keys": None}
    with broker.wire() as wire:
        [found] = wire.ask(32, 4, resources=[loggers]).results
        assert {"root": "INFO"}.items() <= {each.name: each.value for each in found.configs}.items()
        changed = loggers | {"configs": [{"name": "root", "value": "INFO"}]}
        assert not wire.ask(44, 1, resources=[changed]).responses[0].error_code

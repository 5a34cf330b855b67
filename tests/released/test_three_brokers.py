"""The second promise for all that a cluster stores: each broker and each replica of a released cluster has it."""

from __future__ import annotations

import pytest

from kbroker import testing
from tests.released import archives
from tests.released.checks import assert_same, repeat_last_batches, write_more
from tests.released.cluster_contents import cluster_contents
from tests.released.three_brokers import Leaders, opened, with_late, write_as

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not hasattr(testing, "Cluster"), reason="this release has no clusters"),
]

KEPT = sorted(
    f"{path.parts[-3]}/three/{path.name.removesuffix('.tar.xz')}"
    for path in archives.FOLDER.glob("*/three/*")
)


@pytest.mark.parametrize(("name", "late"), with_late(KEPT, in_ci=[("2/three/clean", 2)]))
def test_every_broker_of_a_released_cluster_has_all_its_data_and_takes_more(name, late, tmp_path):
    data, expected = archives.unpack(name, tmp_path)
    logins = expected.pop("logins")

    with opened(data, late=late) as (cluster, wires):
        assert_same(expected, cluster_contents(wires))
        repeat_last_batches(expected, Leaders(wires))
        write_more(expected, Leaders(wires))
        assert logins == [[*login, write_as(cluster, *login)] for *login, _ in logins]

    assert [] == list(data.glob("*/*-stray")), "a whole replica was taken for a damaged one"

"""The options of internal topics never weaken them below a majority, and never ask for more replicas than there are."""

import pytest

from kbroker.cluster.internal_topics import internal_topics
from kbroker.cluster.names import TRANSACTIONS_TOPIC
from kbroker.config import Settings


@pytest.mark.parametrize(
    "option, replicas, expected",
    [(1, 3, None), (2, 1, None), (2, 3, None), (2, 5, None), (3, 3, "3"), (9, 3, "3")],
)
def test_min_isr_is_set_only_above_a_majority(option, replicas, expected):
    settings = Settings.load({"log.dirs": "/data", "transaction.state.log.min.isr": str(option)})

    configs = internal_topics(settings)[TRANSACTIONS_TOPIC].configs_for(replicas)

    assert expected == configs.get("min.insync.replicas")

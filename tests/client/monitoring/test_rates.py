"""Rates between two samples of a topic."""

import pytest

from kbroker.client.monitoring.rates import LeaderLog, Rate, Sample, rate_between

BEFORE = Sample(10.0, b"id", {0: LeaderLog(1, 100, 5000), 1: LeaderLog(2, 7, 900)})


@pytest.mark.parametrize(
    ("second", "rate"),
    [
        pytest.param(LeaderLog(2, 9, 1100), Rate(6, 600), id="written"),
        pytest.param(LeaderLog(2, None, None), Rate(None, None), id="the leader is silent"),
        pytest.param(LeaderLog(2, 3, 300), Rate(None, None), id="truncated"),
        pytest.param(LeaderLog(2, 9, None), Rate(6, None), id="sizes are denied"),
        pytest.param(LeaderLog(2, 9, 200), Rate(6, None), id="retention beside writes"),
        pytest.param(LeaderLog(2, 7, 0), Rate(5, 500), id="retention of an idle partition"),
        pytest.param(LeaderLog(3, 9, 4000), Rate(6, None), id="another leader"),
    ],
)
def test_a_rate_is_the_growth_of_all_partitions_or_unknown(second, rate):
    assert rate == rate_between(BEFORE, Sample(12.0, b"id", {0: LeaderLog(1, 110, 6000), 1: second}))


def test_an_added_partition_counts_from_its_beginning():
    assert Rate(2, 50) == rate_between(BEFORE, Sample(12.0, b"id", {**BEFORE.logs, 2: LeaderLog(1, 4, 100)}))


@pytest.mark.parametrize(
    ("before", "after"),
    [(None, BEFORE), (BEFORE, Sample(12.0, b"anew", BEFORE.logs)), (BEFORE, Sample(12.0, b"id", {}))],
)
def test_a_new_or_deleted_topic_has_no_rate(before, after):
    assert Rate(None, None) == rate_between(before, after)

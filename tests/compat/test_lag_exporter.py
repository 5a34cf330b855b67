"""The requests of a lag exporter's scrape, sent by sarama, give the same lag as on Apache Kafka."""

from __future__ import annotations

import pytest

from tests.compat.driver import Client, Record
from tests.support import raw_groups
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, address_of
from tests.support.routing import coordinator_of
from tests.support.waiting import eventually


@pytest.mark.parametrize("client", ["sarama"], indirect=True)
def test_a_scrape_reports_the_lag_of_each_group_and_follows_a_commit(
    client: Client, helper: Client, at: Endpoint, topic: str
) -> None:
    orders, mail, billing, audit = (f"{topic}-{name}" for name in ("orders", "mail", "billing", "audit"))
    for name in (orders, mail):
        helper.create(at, name, partitions=12)
        helper.produce(at, name, [Record(value=b"x")] * 9, partition=7)

    def commit(group: str, name: str, offset: int) -> None:
        with RawClient(address_of(coordinator_of(at, group).servers)) as raw:
            assert 0 == raw_groups.commit(raw, group, {(name, 7): offset})

    def scrape() -> tuple[list[list[object]], list[int]]:
        found = client.call("scrape", at, topics=[orders, mail])
        return sorted(found["lag"]), [found["absent"].get(group) for group in (audit, billing)]

    commit(billing, orders, 4)
    commit(audit, mail, 9)
    eventually(lambda: scrape() == ([[audit, mail, 7, 0], [billing, orders, 7, 5]], [23, 23]))

    commit(billing, mail, 1)

    assert ([[audit, mail, 7, 0], [billing, mail, 7, 8], [billing, orders, 7, 5]], [23, 22]) == scrape()

"""A Java consumer keeps running while its topic is deleted and restored."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.testing import Broker
from tests.compat.conftest import _Clients
from tests.compat.driver import Client
from tests.compat.group import Member, offsets, record_ids, until, write
from tests.support.peers import Endpoint


@pytest.mark.parametrize("protocol", ["classic", pytest.param("consumer", marks=pytest.mark.long)])
def test_a_java_consumer_that_runs_through_a_restore_reads_on(
    clients: _Clients, helper: Client, tmp_path: Path, protocol: str
) -> None:
    url, java = f"file://{tmp_path}/bucket", clients.get("java")
    with Broker({"kbroker.bucket.url": url, "auto.create.topics.enable": False}) as broker:
        at = Endpoint(broker.bootstrap_servers)

        def kbroker(*words: str) -> None:
            done = CliRunner().invoke(main, [*words, "-b", at.servers])
            assert 0 == done.exit_code, done.output

        broker.create_topic("orders", 2)
        broker.restart()  # for a leader epoch above 0
        write(helper, at, "orders", 2, 5)
        first = Member(java, at, "billing", "orders", protocol=protocol)
        until("it is committed", lambda: offsets(helper, at, "billing", "orders", 2), [5, 5], first)
        kbroker("backup", "now")

        kbroker("topic", "delete", "orders")
        kbroker("backup", "restore", url, "--topic", "orders")

        until("it is committed again", lambda: offsets(helper, at, "billing", "orders", 2), [5, 5], first)
        write(helper, at, "orders", 2, 5)
        until("new records are read", first.record_ids, record_ids(2, 0, 10), first)
        first.leave()
        write(helper, at, "orders", 2, 5)
        second = Member(java, at, "billing", "orders", protocol=protocol)
        until("its successor reads on", second.record_ids, record_ids(2, 10, 15), second)
        second.leave()

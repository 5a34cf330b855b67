"""`cluster status` and the console say when a config change has deleted records that the trash still has."""

import html
import shlex

import pytest

from kbroker.testing import Broker
from tests.cli.conftest import on_terminal, status_when
from tests.support.console import Visitor, console

pytestmark = pytest.mark.slow

OPTIONS = {"kbroker.trash.keep.ms": 3_600_000, "log.retention.check.interval.ms": 100}


def test_the_notice_names_only_a_config_and_its_commands_restore_the_records_and_end_it(
    cli, process, monkeypatch
):
    with Broker(OPTIONS) as broker, console(broker.bootstrap_servers) as running:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", broker.bootstrap_servers)
        for topic in ("orders", "trimmed"):
            cli("topic", "create", topic)
            cli("produce", topic, stdin=b"one\ntwo\n")
        cli("topic", "delete-records", "trimmed", "--before", "1", "--yes")
        assert [] == status_when(cli, lambda status: status["ok"])["deleted_by_config"]

        cli("topic", "alter", "orders", "-c", "retention.ms=1", "--yes")

        [row] = status_when(cli, lambda status: status["deleted_by_config"])["deleted_by_config"]
        status = cli("cluster", "status")
        assert (0, ["deleted-by-config", "orders"]) == (status.code, status.rows[-1][:2])
        shown = on_terminal(process, "cluster", "status", "-b", broker.bootstrap_servers)
        assert b"kbroker trash purge orders" in shown
        visitor = Visitor.with_link(running.link)
        page = html.unescape(visitor.get("/").text)
        assert "A config change has deleted records from orders." in page
        assert "kbroker trash restore orders -b" in page

        cli(*shlex.split(row["restore_command"])[1:])
        assert "one\ntwo\n" == cli("consume", "orders-restored", "--from", "earliest", "-e").out
        cli(*shlex.split(row["purge_command"])[1:], "--yes")

        assert [] == status_when(cli, lambda status: status["ok"])["deleted_by_config"]
        assert "A config change" not in visitor.get("/").text

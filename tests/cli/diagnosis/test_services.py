"""`kbroker doctor` on what stands beside the brokers: a registry, a console, and the backup."""

from __future__ import annotations

from urllib.parse import urlsplit

import pytest

from kbroker.testing import Broker, SchemaRegistry
from tests.cli.conftest import checks, failure
from tests.support.console import console
from tests.support.registry import Api, record
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def registry(broker):
    with SchemaRegistry(broker, topic="_schemas-of-doctor") as running:
        yield running
    broker.delete_topic("_schemas-of-doctor")


def test_a_schema_is_registered_read_and_deleted_and_a_read_only_registry_is_only_read(cli, registry):
    api = Api(registry.url)

    found = checks(cli("doctor", "--schema-registry", registry.url))
    assert ["ok"] * 3 == [found[f"registry: {step}"][0] for step in ("register", "read", "delete")]
    assert [] == api.get("/subjects?deleted=true")

    id = api.register("orders-value", record("total"))
    api.ok("PUT", "/mode", {"mode": "READONLY"})
    found = checks(cli("doctor", "--schema-registry", registry.url))
    assert ("warning", ("ok", f"id {id} of orders-value")) == (
        found["registry: register"][0],
        found["registry: read"],
    )


@pytest.mark.parametrize("flag, check", [("--schema-registry", "registry"), ("--console", "console")])
def test_a_process_that_does_not_run_fails_with_a_cure(cli, nobody, flag, check):
    found, detail, cure = failure(cli("doctor", flag, f"http://{nobody}", code=1))

    assert (check, True, True) == (
        found,
        "cannot be reached" in detail,
        cure.startswith(f"start the {check}"),
    )


def test_a_console_passes_by_its_own_name_until_it_loses_its_broker(cli):
    with Broker() as own, console(own.bootstrap_servers) as running:
        address = urlsplit(running.origin).netloc

        def through(name, code):
            return cli("doctor", f"--console=http://{name}:1", f"--connect-to={name}:1={address}", code=code)

        assert "ok" == checks(through("localhost", 0))["console"][0]
        assert "--url" in failure(through("other.test", 1))[2]
        own.stop()
        eventually(lambda: through("localhost", None).code, "a failure")
        assert "cannot reach any broker" in failure(through("localhost", 1))[1]


@pytest.mark.parametrize("url", ["localhost:9088", "http://", "http://a b", "http://host:port"])
def test_an_address_that_is_no_url_is_refused_before_any_check(cli, url):
    done = cli("doctor", "--console", url, code=1)

    assert ("", True) == (done.out, "--console is not of the form" in done.err)


def test_a_bucket_that_refuses_backups_fails_until_a_backup_succeeds(cli, tmp_path):
    options = {"kbroker.bucket.url": f"file://{tmp_path}/volume/bucket"}

    with Broker(options) as own:
        at = "-b", own.bootstrap_servers
        cli("backup", "now", *at, code=1)
        status, detail, cure = checks(cli("doctor", *at, code=1))["backup"]
        assert ("failed", True, True) == (status, "volume" in detail, "kbroker doctor --bucket" in cure)
        cli("cluster", "status", *at, code=0)

        (tmp_path / "volume").mkdir()
        cli("backup", "now", *at, code=0)

        assert "backup" not in checks(cli("doctor", *at, code=0))

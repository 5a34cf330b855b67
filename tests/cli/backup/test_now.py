"""`kbroker backup now`, with a broker whose bucket is a folder."""

import pytest

from kbroker.testing import Broker


def test_now_prints_a_new_point_that_verify_finds_with_the_last_record(cli, tmp_path):
    url = f"file://{tmp_path}/backup"
    with Broker(kbroker_bucket_url=url) as broker:
        at = ("-b", broker.bootstrap_servers)
        broker.produce("orders", b"one")

        made = cli("backup", "now", *at, "-o", "json").json
        again = cli("backup", "now", *at).out

    found = cli("backup", "verify", url, "--at", made["time"], "-o", "json").json
    assert {"url": url} | {name: found[name] for name in ("point", "time", "time_ms")} == made
    assert 1 == found["records"]
    assert again.startswith(f"point {made['point'] + 1} of ")


def test_now_names_the_option_that_a_broker_without_a_bucket_lacks(cli):
    assert "set kbroker.bucket.url on every broker" in cli("backup", "now", code=1).err


def test_now_names_the_refusal_of_the_bucket_although_nothing_has_changed(cli, tmp_path):
    (tmp_path / "mount").mkdir()
    with Broker(kbroker_bucket_url=f"file://{tmp_path}/mount/backup") as broker:
        cli("backup", "now", "-b", broker.bootstrap_servers)
        (tmp_path / "mount").rename(tmp_path / "unmounted")

        assert "mount or create it" in cli("backup", "now", "-b", broker.bootstrap_servers, code=1).err


def test_now_says_why_it_takes_no_url(cli):
    assert "writes to its own kbroker.bucket.url" in cli("backup", "now", "s3://backups/prod", code=2).err


@pytest.mark.slow
@pytest.mark.parametrize(
    "name, advice", [("prod-2", "with the trailing slash"), ("prod/new", "Do not delete")]
)
def test_now_warns_of_a_former_prefix_whose_deletion_takes_the_present_one(cli, tmp_path, name, advice):
    def warnings(name):
        with Broker(kbroker_bucket_url=f"file://{tmp_path}/{name}", data_dir=tmp_path / "data") as broker:
            return cli("backup", "now", "-b", broker.bootstrap_servers).err

    assert "warning" not in warnings("prod")
    assert advice in warnings(name)
    assert advice in warnings(name)
    assert "warning" not in warnings("002-prod")

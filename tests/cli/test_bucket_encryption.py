"""A request to encrypt tiered records, which kbroker cannot meet."""

import pytest

from kbroker.config.tiering import encryption_option
from kbroker.errors import StartError
from kbroker.testing import Broker

OPTION = "rsm.config.encryption.enabled"
PREFIX = "remote.log.storage.manager.impl.prefix"


@pytest.mark.parametrize(
    "given, option",
    [
        ({}, ""),
        ({OPTION: "False"}, ""),
        ({OPTION: " TRUE "}, OPTION),
        ({PREFIX: "aiven.", "aiven.encryption.enabled": "true"}, "aiven.encryption.enabled"),
        ({PREFIX: "aiven.", OPTION: "true"}, OPTION),
    ],
)
def test_only_an_option_that_asks_for_encryption_counts(given, option):
    assert option == encryption_option(given)


@pytest.mark.slow
def test_the_request_prevents_the_first_start_with_a_bucket_and_is_reported_later(cli, tmp_path):
    bucket, asking, data = (
        {"kbroker.bucket.url": f"file://{tmp_path}/bucket"},
        {OPTION: "true"},
        tmp_path / "data",
    )
    with Broker(asking, data_dir=data):
        pass

    with pytest.raises(StartError, match=f"{OPTION} asks .* server-side encryption"):
        Broker(bucket | asking, data_dir=data).start()
    assert not (tmp_path / "bucket").exists()

    with Broker(bucket, data_dir=data) as broker:
        cli("backup", "now", "-b", broker.bootstrap_servers)
    with Broker(bucket | asking, data_dir=data) as broker:
        at = "-b", broker.bootstrap_servers
        [row] = cli("cluster", "status", "-o", "json", *at).json["ignored_encryption"]
        assert OPTION in row["reason"]
        assert OPTION in cli("cluster", "status", *at).out
        assert ["warning", "bucket encryption"] in [each[:2] for each in cli("doctor", *at).rows]

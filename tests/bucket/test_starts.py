"""A start with and without `kbroker.bucket.url`."""

import subprocess
import sys

import pytest

from kbroker.errors import StartError
from kbroker.testing import Broker

LISTS_MODULES = """
import sys
from kbroker.testing.external import ExternalBroker
from tests.support.inside import Broker
with Broker() as broker:
    broker.create_topic("t", config={"remote.storage.enable": "false", "local.retention.ms": "1"})
    broker.produce("t", b"a")
    with ExternalBroker(broker.bootstrap_servers) as outside:
        assert outside.records("t")
    words = "bucket", "obstore", "kbroker.tiering", "replication.tier", "offloading"
    print("kbroker.node.node" in sys.modules, [name for name in sys.modules if any(each in name for each in words)])
"""


def test_a_broker_without_a_bucket_imports_nothing_of_the_backup_or_of_tiering():
    """Rule T25."""
    found = subprocess.run(
        [sys.executable, "-c", LISTS_MODULES], capture_output=True, text=True, timeout=60, check=False
    )

    assert "True []\n" == found.stdout, found.stderr


def test_a_url_with_a_key_ends_the_start_and_is_not_repeated():
    with pytest.raises(
        StartError, match=r"kbroker\.bucket\.url: the URL must not contain credentials"
    ) as refusal:
        Broker({"kbroker.bucket.url": "s3://id:hunter2@backups/prod"}).start()

    assert "hunter2" not in str(refusal.value)

"""The owner and the mode of the files that `kbroker start` creates."""

from contextlib import closing

import pytest

from kbroker.testing import Broker
from tests.support.broker_process import BrokerProcess
from tests.support.owners import NOBODY, give_away, needs_root, owners_and_modes
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


def open_to_others(directory):
    return [path for path in (directory, *directory.rglob("*")) if path.stat().st_mode & 0o007]


@pytest.fixture
def foreign(tmp_path):
    """The data directory of another user's broker."""
    with Broker(data_dir=tmp_path / "data"):
        pass
    give_away(tmp_path / "data", NOBODY)
    return tmp_path / "data"


@needs_root
def test_a_start_by_root_leaves_all_files_to_the_directorys_user(foreign, tmp_path):
    with closing(BrokerProcess(tmp_path, log_cleaner_backoff_ms="50")) as broker:
        broker.start()
        with broker.admin() as admin:
            admin.create_topic("prices", 1, {"cleanup.policy": "compact", "segment.ms": 1})

            def is_compacted():
                admin.produce("prices", "1", key="tea")
                return admin.records("prices")[0].offset > 0

            eventually(is_compacted, pause_s=0.1)
        assert 0 == broker.stop()

    assert {(NOBODY, "-rw-r-----"), (NOBODY, "drwxr-x---")} == owners_and_modes(foreign)


@needs_root
def test_a_secured_start_by_root_hides_new_files_although_the_old_ones_are_open(foreign, tmp_path):
    (foreign / "meta.properties").chmod(0o644)

    with closing(BrokerProcess(tmp_path, authorizer_class_name="StandardAuthorizer")) as broker:
        broker.start()
        assert 0 == broker.stop()

    assert set(open_to_others(foreign)) <= {foreign / "meta.properties"}


def test_securing_a_broker_hides_its_older_files(tmp_path):
    with Broker(data_dir=tmp_path / "data") as broker:
        broker.produce("orders", "secret")
    (tmp_path / "data").chmod(0o755)
    modes = []

    for options in {}, {"authorizer_class_name": "StandardAuthorizer"}:
        with closing(BrokerProcess(tmp_path, **options)) as broker:
            broker.start()
            modes.append(broker.data.stat().st_mode & 0o777)
            assert 0 == broker.stop()

    assert [0o755, 0o750] == modes


def test_a_restore_without_logins_hides_its_files_from_other_users(tmp_path):
    url = (tmp_path / "bucket").as_uri()
    with Broker(kbroker_bucket_url=url) as source:
        source.create_topic("orders")
        source.produce("orders", "secret")

    with closing(BrokerProcess(tmp_path, kbroker_restore_url=url)) as broker:
        broker.start()
        assert 0 == broker.stop()

    assert (True, []) == ((broker.data / "orders-0").exists(), open_to_others(broker.data))

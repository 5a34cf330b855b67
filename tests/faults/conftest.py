from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack

import pytest

from kbroker.config.broker import BROKER_OPTIONS
from kbroker.testing import Cluster
from tests.faults.stock_load import StockLoad
from tests.support.broker_process import BrokerProcess
from tests.support.peers import ROOT
from tests.support.waiting import LIMIT_S


@pytest.fixture
def broker(tmp_path):
    """A broker in a process of its own, with its default options."""
    one = BrokerProcess(tmp_path)
    one.start()
    yield one
    one.close()


@pytest.fixture
def new_cluster():
    """Make clusters with fsync, not started. Their logs go into the report, and none may hold a traceback."""
    made = []

    def make(*arguments, kind=Cluster, defaults=False, **options):
        """`defaults`: the brokers have the options of `kbroker start`, but for ports and the waits of groups."""
        names = ("log.segment.delete.delay.ms", "kbroker.trash.keep.ms", "kbroker.internal.topics.protected")
        usual = {name.replace(".", "_"): BROKER_OPTIONS[name].default for name in names}
        quick = {"offsets_topic_num_partitions": 3}
        made.append(
            kind(*arguments, kbroker_fsync_before_ack=True, **(usual if defaults else quick), **options)
        )
        return made[-1]

    yield make
    logs = [(broker.id, broker.log()) for cluster in made for broker in cluster.brokers]
    for cluster in made:
        cluster.kill()
        cluster.stop()
    for node_id, log in logs:
        print(f"--- broker {node_id}\n{log[-6000:]}")
    assert [] == [log[log.index("Traceback") :][:3000] for _, log in logs if "Traceback" in log]


@pytest.fixture
def cluster(new_cluster):
    """Three brokers that serve."""
    return new_cluster(3).start()


@pytest.fixture
def load_on(new_cluster, tmp_path):
    """Start stock clients on a cluster. They end before it does."""
    with ExitStack() as stack:

        def start(cluster, options=None, **arguments):
            options = {"bootstrap.servers": cluster.bootstrap_servers, **(options or {})}
            return StockLoad(stack, tmp_path, options, **arguments)

        yield start


def refused(*options):
    argv = [sys.executable, "-P", "-m", "kbroker", "start", *map(str, options)]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, timeout=LIMIT_S, check=False)
    assert (1, "") == (done.returncode, done.stdout), done.stderr
    assert done.stderr.startswith("kbroker cannot start: "), done.stderr
    assert 1 == done.stderr.count("\n"), done.stderr
    return done.stderr

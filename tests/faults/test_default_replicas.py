"""Three real brokers without any option but their addresses, ids and directories survive the loss of a disk."""

import shutil
from contextlib import ExitStack

import pytest
from confluent_kafka import Producer

from tests.faults.clusters import WAIT_SECONDS, eventually
from tests.support.broker_process import BrokerProcess
from tests.support.peers import free_ports

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


@pytest.fixture
def brokers(tmp_path):
    ports = free_ports(3)
    voters = ",".join(f"{node}@127.0.0.1:{port}" for node, port in enumerate(ports))
    with ExitStack() as stack:
        started = []
        for node, port in enumerate(ports):
            (folder := tmp_path / str(node)).mkdir()
            broker = BrokerProcess(folder, port=port, node_id=str(node), kbroker_cluster_voters=voters)
            stack.callback(broker.close)
            broker.spawn()
            started.append(broker)
        for broker in started:
            broker.wait_until_serving()
        yield started


def test_every_acknowledged_record_survives_the_loss_of_the_disk_of_its_leader(brokers):
    servers = ",".join(each.bootstrap_servers for each in brokers)
    producer = Producer({"bootstrap.servers": servers, "acks": "all", "log_level": 0})
    sent, errors = [b"%d" % number for number in range(100)], []
    for value in sent:
        producer.produce("orders", value, on_delivery=lambda error, _: errors.append(error))
    producer.flush(WAIT_SECONDS)
    assert [None] * 100 == errors

    def partition():
        return producer.list_topics("orders", WAIT_SECONDS).topics["orders"].partitions[0]

    lost = brokers[partition().leader]
    lost.kill()
    shutil.rmtree(lost.data)
    lost.start()

    eventually(lambda: len(partition().isrs) == len(partition().replicas), "all replicas are in sync")
    with brokers[0].admin() as admin:
        assert sorted(sent) == sorted(record.value for record in admin.records("orders"))

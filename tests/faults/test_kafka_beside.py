"""Apache Kafka and kbroker on one log directory: whoever comes second is refused, and the first goes on."""

from __future__ import annotations

import pytest

from tests.faults.conftest import refused
from tests.support.broker_process import BrokerProcess
from tests.support.peers import free_ports
from tools.kafka import Kafka, KafkaUnavailable, missing

pytestmark = [
    pytest.mark.faults,
    pytest.mark.needs_kafka,
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]


def test_kbroker_and_kafka_refuse_a_log_directory_that_the_other_has_locked(tmp_path):
    kafka = Kafka(port=free_ports(1)[0], folder=tmp_path, short_lived=True)
    with kafka:
        sentence = refused("--port", 0, "--data-dir", kafka.data_dir, "--set", "node.id=1")
        assert f"{kafka.data_dir} is in use by Apache Kafka (process {kafka.pid}). Stop it, " in sentence

    broker = BrokerProcess(tmp_path, data=kafka.data_dir, node_id="1")
    broker.start()
    try:
        with pytest.raises(KafkaUnavailable):
            kafka.start()
        assert "Failed to acquire lock on file" in kafka.log_text()
        with broker.admin() as admin:
            assert "t" == admin.create_topic("t")
        assert 0 == broker.stop()
    finally:
        broker.close()

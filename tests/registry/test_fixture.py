"""The fixture `kafka_schema_registry` in pytest runs of its own, and `kbroker.testing.SchemaRegistry`."""

import pytest

from kbroker.extras import installing
from kbroker.testing import Broker, SchemaRegistry, StartError
from kbroker.testing import registry as registry_module
from tests.support.peers import free_ports
from tests.support.python_runs import ALONE, run
from tests.support.registry import Api

pytestmark = pytest.mark.slow

TESTS = """
from tests.support.registry import Api

def test_a_first_schema(kafka_schema_registry, kafka_topic):
    assert 1 == Api(kafka_schema_registry.url).register(f"{kafka_topic}-value", '"int"')

def test_the_same_registry_after_a_reset(kafka_schema_registry):
    api = Api(kafka_schema_registry.url)
    assert 1 == len(api.get("/subjects"))
    kafka_schema_registry.reset()
    assert ([], 2) == (api.get("/subjects"), api.register("a", '"long"'))
"""
BROKER_RESET = """
def test_a_reset_of_the_broker(kafka_schema_registry, kafka_broker):
    api = Api(kafka_schema_registry.url)
    kafka_broker.reset()
    assert ([], 3) == (api.get("/subjects"), api.register("a", '"bytes"'))
"""
WITHOUT_EXTRA = """
import sys
from kbroker.testing import registry

sys.modules["jsonschema"] = None  # as if it were not installed
registry.can_start = lambda: False  # so that the registry looks for it in this process
"""


def test_one_registry_serves_the_run_and_no_reset_makes_a_cached_id_wrong(tmp_path):
    assert "3 passed" in run(tmp_path, TESTS + BROKER_RESET, plugins=ALONE)


def test_on_another_kafka_the_fixture_leaves_its_schemas_topic_alone_and_no_topic_behind(tmp_path):
    with Broker() as other:
        other.create_topic("_schemas")

        assert "2 passed" in run(
            tmp_path, TESTS, plugins=ALONE, KBROKER_TEST_BOOTSTRAP=other.bootstrap_servers
        )

        assert (["_schemas"], []) == (other.topics(), other.records("_schemas"))


def test_without_the_extra_a_test_fails_with_the_command_that_installs_it(tmp_path):
    out = run(tmp_path, WITHOUT_EXTRA + TESTS, plugins=ALONE, status=1)

    assert (
        f"the schema registry cannot start: schemas need the package jsonschema: {installing('registry')}"
        in out
    )
    assert "Traceback" not in out


@pytest.mark.parametrize("has_process", [True, False])
def test_a_registry_starts_again_with_its_port_and_its_schemas(broker, monkeypatch, has_process):
    monkeypatch.setattr(registry_module, "can_start", lambda: has_process)
    registry = SchemaRegistry(broker.bootstrap_servers, topic=f"again-{has_process}")
    with registry:
        api = Api(registry.url)
        api.register("a", '"int"')

    with pytest.raises(RuntimeError, match="does not run"):
        registry.reset()
    with pytest.raises(ConnectionRefusedError):
        api.get("/subjects")
    with registry:
        assert ["a"] == api.get("/subjects")


def test_a_start_names_a_taken_port_and_a_missing_broker(broker, registry):
    with pytest.raises(StartError, match="is already in use"):
        SchemaRegistry(broker, port=int(registry.url.rpartition(":")[2])).start()
    [port] = free_ports(1)
    with pytest.raises(StartError, match=f"127.0.0.1:{port}"):
        SchemaRegistry(f"127.0.0.1:{port}").start()

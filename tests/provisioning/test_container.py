"""KBROKER_APPLY in the image's entrypoint, which runs here as a plain process."""

import os
import subprocess
import sys

import pytest

from kbroker.testing import ExternalBroker
from tests.support.peers import free_ports, line_within

pytestmark = pytest.mark.slow

LIMIT_S = 60
ENTRYPOINT = """
import sys
from kbroker.cli.container import start
start.HEALTH_URL_FILE, start.MOUNTED_CONFIG = sys.argv[1:]
start.run([])
print("yaml" in sys.modules)
"""


@pytest.fixture
def container(tmp_path):
    """Start the entrypoint with a file. Its only listener is advertised at a port that works only for the host."""
    processes = []

    def start(text, *later):
        inside, outside = free_ports(2)
        (tmp_path / "kafka.yaml").write_text(text)
        variables = {
            "KBROKER_APPLY": ",".join(map(str, [tmp_path / "kafka.yaml", *later])),
            "KAFKA_LISTENERS": f"PLAINTEXT://127.0.0.1:{inside}",
            "KAFKA_ADVERTISED_LISTENERS": f"PLAINTEXT://127.0.0.1:{outside}",
            "KAFKA_LOG_DIRS": str(tmp_path / "data"),
            "KAFKA_KBROKER_ADMIN_PORT": "0",
        }
        command = [sys.executable, "-P", "-c", ENTRYPOINT, tmp_path / "health", tmp_path / "absent"]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        processes.append(subprocess.Popen(command, env=os.environ | variables, **pipes))
        return processes[-1], f"127.0.0.1:{inside}"

    yield start
    for process in processes:
        with process:
            process.kill()


def test_a_container_is_ready_once_its_file_is_applied_and_its_broker_loads_no_yaml(container, tmp_path):
    (tmp_path / "prod.yaml").write_text("topics: [{name: refunds}]")
    process, address = container("topics: [{name: orders, replication_factor: 3}]", tmp_path / "prod.yaml")

    assert b"serving on" in line_within(process, LIMIT_S)

    with ExternalBroker(address) as broker:
        assert ["orders", "refunds"] == broker.topics()
    process.terminate()
    assert (b"False", 0) == (process.communicate(timeout=LIMIT_S)[0].split()[-1], process.returncode)


def test_a_file_in_a_work_tree_may_name_any_schema(container, tmp_path):
    (tmp_path / ".git").mkdir()
    (tmp_path / ".git/id.avsc").write_text('"long"')
    process, _ = container("schemas: [{subject: id, file: .git/id.avsc}]")

    assert b"serving on" in line_within(process, LIMIT_S)


def test_a_refused_file_ends_a_single_broker_before_it_is_ready(container, tmp_path):
    process, _ = container("topics: [{name: my orders}]")

    out, err = process.communicate(timeout=LIMIT_S)

    assert (1, b"", False) == (process.returncode, out, (tmp_path / "health").exists())
    assert b"line 1: topic my orders was rejected" in err

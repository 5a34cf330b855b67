"""docker/compose.yaml. The tests pull no image: this machine's Prometheus runs in its service, and Grafana does not run."""

import json
import re
import sys
from pathlib import Path

import pytest

from tests.image.docker import eventually
from tests.support.clients import require
from tests.support.console import visit_command
from tools.image import FULL_IMAGE, IMAGE, ROOT

COMPOSE = ROOT / "docker" / "compose.yaml"
BROKERS = ("kbroker", "kbroker-2", "kbroker-3")


def test_every_mounted_file_exists(docker):
    services = json.loads(docker.compose(COMPOSE).run("config", "--format=json"))["services"]
    mounts = [mount for service in services.values() for mount in service.get("volumes", ())]

    assert {True} == {Path(mount["source"]).is_file() for mount in mounts if mount["type"] == "bind"}


def test_the_link_in_the_consoles_log_shows_three_brokers_and_records_by_the_registrys_schemas(
    docker, tmp_path
):
    images = {**dict.fromkeys(BROKERS, IMAGE), "registry": FULL_IMAGE, "console": FULL_IMAGE}
    services = {
        name: {"image": image, "pull_policy": "never", "restart": "no"} for name, image in images.items()
    }
    (tmp_path / "override.json").write_text(json.dumps({"services": services}))
    project = docker.compose(COMPOSE, tmp_path / "override.json")
    project.run("up", "--wait", "--no-build", *services)
    link = project.run("logs", "console").split()[-1]

    project.container("console").shell("""
        echo 'import "google/type/money.proto"; message Order { optional string greeting = 1; }' >$TMPDIR/order.proto
        kbroker schema register orders-value $TMPDIR/order.proto
        echo '{"greeting": "order 1"}' | kbroker produce orders -b kbroker:19092 --value-schema orders-value
    """)

    subjects = docker.output(
        sys.executable, "-m", "kbroker", "schema", "list", "--schema-registry=localhost:8081"
    )
    assert "orders-value" in subjects
    assert link.startswith("http://localhost:9088/?token=")
    eventually(
        lambda: re.search(
            "greeting.*order 1", docker.output(*visit_command(link, "/topics/orders")), re.DOTALL
        )
    )
    eventually(lambda: 3 == docker.output(*visit_command(link, "/")).count(" serving "))


@pytest.mark.skipif(sys.platform != "linux", reason="runs this machine's Prometheus in a container")
def test_prometheus_scrapes_three_brokers_and_loads_the_alerts(docker, tmp_path):
    prometheus = {
        "image": IMAGE,
        "restart": "no",
        "command": "prometheus --config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/tmp/metrics",
        "volumes": [f"{require('prometheus', 'apt-get install prometheus')}:/usr/bin/prometheus:ro"],
    }
    services = {
        **{name: {"image": IMAGE, "pull_policy": "never", "restart": "no"} for name in BROKERS},
        "prometheus": prometheus,
    }
    (tmp_path / "override.json").write_text(json.dumps({"services": services}))
    project = docker.compose(COMPOSE, tmp_path / "override.json")
    project.run("up", "--detach", "--no-build", *BROKERS, "prometheus")
    broker = project.container("kbroker")
    for name in BROKERS:
        project.container(name).wait_until_ready()

    def ask(path):
        return broker.shell(f"wget -q -O - http://prometheus:9090/api/v1/{path} || true")

    docker.kcat("-P", "-t", "orders", input="order 1\n")

    eventually(lambda: '"orders"' in ask("label/topic/values"), explain=project.container("prometheus").logs)
    eventually(lambda: 3 == ask("targets").count('"health":"up"'), explain=lambda: ask("targets"))
    (partition,) = json.loads(docker.kcat("-L", "-J", "-t", "orders"))["topics"][0]["partitions"]
    assert 3 == len(partition["replicas"])
    assert '"type":"alerting"' in ask("rules")

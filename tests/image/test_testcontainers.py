"""The Kafka modules of testcontainers, unmodified, start the image. Their programs are in modules/."""

import re
import shutil
import sys
from pathlib import Path

import pytest

from tests.compat.registry import BUILD_S_MAX, JAVAC_OPTIONS, built, require_go
from tests.support.clients import require
from tests.support.long import long_except
from tools import go, kafka
from tools.image import IMAGE

MODULES = Path(__file__).parent / "modules"
TAGS = ("kbroker-test:8.0.0", "kbroker-test:7.9.0")  # the modules read a version of cp-kafka from the tag
RUN_SECONDS_MAX = 300

pytestmark = pytest.mark.timeout(BUILD_S_MAX + RUN_SECONDS_MAX)


@pytest.fixture
def run(docker):
    """Run a program that uses testcontainers, without the helper images that these would pull."""
    for tag in TAGS:
        docker.output("docker", "tag", IMAGE, tag)
        docker.cleanup.callback(docker.attempt, "docker", "rmi", tag)
    variables = ["TESTCONTAINERS_RYUK_DISABLED=true", "TESTCONTAINERS_CHECKS_DISABLE=true"]
    if docker.engine.is_private:  # its ports are on loopback, even if this machine is itself a container
        variables += ["TESTCONTAINERS_HOST_OVERRIDE=localhost", "TESTCONTAINERS_CONNECTION_MODE=docker_host"]
    return lambda *words: docker.output(*variables, *words, timeout=RUN_SECONDS_MAX)


@pytest.mark.parametrize("mode", ["zookeeper", "kraft"])
def test_python_writes_and_reads_a_record(run, mode):
    require("testcontainers", "pip install testcontainers")

    assert "read: order 1\n" in run(sys.executable, MODULES / "python" / "round_trip.py", mode)


@pytest.mark.long
def test_go_writes_and_reads_a_record(run):
    require_go()
    folder = built(
        "testcontainers-go",
        sorted((MODULES / "go").iterdir()),
        lambda out: go.build_command(out / "round-trip"),
        MODULES / "go",
    )

    assert "read: order 1\n" in run(folder / "round-trip")


@pytest.mark.parametrize("mode", ["zookeeper", "kraft"])
@pytest.mark.long
def test_node_writes_and_reads_a_record(run, mode):
    npm = require("npm", "apt-get install nodejs npm")
    sources = sorted((MODULES / "node").glob("*.js*"))

    def install(out):
        for source in sources:
            shutil.copy(source, out)
        return [
            npm,
            "ci",
            "--no-audit",
            "--no-fund",
            "--ignore-scripts",
            "--fetch-retries=5",
            f"--prefix={out}",
        ]

    folder = built("testcontainers-node", sources, install)
    node = next(folder.glob("node_modules/node-linux-*/bin/node"), "node")  # Debian's is too old

    assert "read: order 1\n" in run(node, folder / "round_trip.js", mode)


@pytest.mark.parametrize(
    "name, tests", long_except([("ContainersTest", 5), ("SpringTest", 1)], ("ContainersTest", 5))
)
def test_java_writes_and_reads_a_record(run, name, tests):
    maven = require("mvn", "apt-get install maven")
    javac = require("javac", "apt-get install default-jdk-headless")
    pom, sources = MODULES / "java" / "pom.xml", sorted((MODULES / "java").glob("*.java"))
    jars = built(
        "testcontainers-jars",
        [pom],
        lambda out: [maven, "-B", "-q", "dependency:copy-dependencies", f"-DoutputDirectory={out}"],
        pom.parent,
    )
    classes = built(
        "testcontainers-java",
        [pom, *sources],
        lambda out: [javac, *JAVAC_OPTIONS, "-cp", f"{jars}/*", "-d", out, *sources],
    )
    java = ["java", *kafka.CLIENT_FLAGS, "-cp", f"{jars}/*:{classes}"]

    report = run(
        *java, "org.junit.platform.console.ConsoleLauncher", "execute", f"--select-class=shop.{name}"
    )

    assert [str(tests)] == re.findall(r"(\d+) tests successful", report)

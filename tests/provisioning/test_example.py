"""The files of examples/billing serve the service's tests, `kbroker dev` and a secured cluster."""

import json
import os
import re
import subprocess
import sys
import threading
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.peers import free_ports

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).parents[2] / "examples/billing"
LIMIT_S = 100


class Shell:
    """Runs Python in the example's folder. Servers end with the test, or at the time limit."""

    def __init__(self, stack):
        self._stack = stack
        self.variables = {name: text for name, text in os.environ.items() if not name.startswith("KBROKER_")}
        self.variables |= {"KBROKER_PROFILE": "", "PYTHONDONTWRITEBYTECODE": "1"}

    def run(self, *arguments, stdin=""):
        done = subprocess.run(
            [sys.executable, *map(str, arguments)],
            cwd=EXAMPLE,
            env=self.variables,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
        )
        assert 0 == done.returncode, done.stdout + done.stderr
        return done.stdout

    def kbroker(self, *arguments, stdin=""):
        return self.run("-m", "kbroker", *arguments, stdin=stdin)

    def serve(self, *arguments, until):
        """Start a server, and return its output up to the line with some words."""
        command = [sys.executable, "-m", "kbroker", *map(str, arguments)]
        process = subprocess.Popen(
            command,
            cwd=EXAMPLE,
            env=self.variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        limit = threading.Timer(LIMIT_S, process.kill)
        limit.start()
        self._stack.callback(limit.cancel)
        self._stack.callback(process.communicate)
        self._stack.callback(process.terminate)
        said = ""
        while until not in said:
            line = process.stdout.readline()
            assert line, said
            said += line
        return said

    def invoice_of_an_order(self, *login):
        options = *login, "--schema-registry", self.variables["SCHEMA_REGISTRY_URL"]
        [(order, command)] = re.findall(r"echo '(.+)' \| kbroker (.+)", (EXAMPLE / "README.md").read_text())
        self.kbroker(*command.split(), *options, stdin=order)
        self.run("-c", "import billing; billing.serve(orders=1)")
        return json.loads(self.kbroker("consume", "shop.invoices", "--stop-at-end", *options))


@pytest.fixture
def shell():
    with ExitStack() as stack:
        yield Shell(stack)


def test_the_file_serves_the_tests(shell):
    assert "1 passed" in shell.run("-m", "pytest", "-q", "-pno:cacheprovider", "-pno:hypothesispytest")


def test_the_files_of_production_set_up_kbroker_dev(shell):
    files = "--apply=kafka.yaml", "--apply=production.yaml"
    said = shell.serve("dev", "--brokers=1", "--port=0", *files, until="schema registry at")
    [servers], [url] = re.findall(r"serving on (\S+),", said), re.findall(r"schema registry at (\S+)", said)
    shell.variables |= {"KAFKA_BOOTSTRAP_SERVERS": servers, "SCHEMA_REGISTRY_URL": url}

    assert "the section acls is skipped" in said
    assert "shop.orders\tpartitions=12 replication_factor=1 retention.ms=2592000000" in said
    assert {"total_cents": 750} == shell.invoice_of_an_order("-b", servers)


def test_the_file_gives_the_service_its_rights_on_a_secured_cluster(shell, tmp_path):
    port, registry_port = free_ports(2)
    folder, url = tmp_path / "kafka", f"http://localhost:{registry_port}"
    login = "--command-config", folder / "client.properties"
    shell.kbroker("init", "--secure", folder, "--port", port)
    shell.serve("start", "--config", folder / "server.properties", until="serving on")
    shell.serve("registry", "--port", registry_port, *login, until=str(registry_port))
    shell.variables |= {
        "BILLING_PASSWORD": "a password",
        "KAFKA_BOOTSTRAP_SERVERS": f"localhost:{port}",
        "SCHEMA_REGISTRY_URL": url,
        "KAFKA_CA": str(folder / "certs/ca.pem"),
    }

    shell.kbroker("apply", "kafka.yaml", *login, "--schema-registry", url)

    assert {"total_cents": 750} == shell.invoice_of_an_order(*login)

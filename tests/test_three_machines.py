"""The commands of docs/three-machines.md, docs/security.md and docs/authorization.md work as they are shown.

The machines are directories, and their brokers listen on loopback. `scp` is replaced by `cp`. `Service` replaces systemd:
it reads the real unit and drop-in, copies the credentials, and runs `ExecStart`. Installing kbroker is not tested here.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from kbroker.cli.connecting.client_settings import load_properties
from tests.support import clients
from tests.support.peers import ROOT, free_port, free_range, line_within
from tests.support.shown_commands import blocks
from tests.support.waiting import eventually

PAGE, SECURITY, AUTHORIZATION = (
    (ROOT / f"docs/{name}.md").read_text() for name in ("three-machines", "security", "authorization")
)
UNIT = "".join((ROOT / "packaging" / name).read_text() for name in ("kbroker.service", "kbroker-secure.conf"))
HOSTS = ("a.example.com", "b.example.com", "c.example.com")
LIMIT_S = 90
SCP = """scp() { cp "${@/#root@/machines/}"; }"""


def typed(block):
    """Return the commands of a console block without its output."""
    return "\n".join(re.findall(r"^(?:\$ |(?=  ))(.*)$", block, re.MULTILINE))


def run(script, folder):
    """Run a script that answers the first prompt with a password, and return its stdout."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("KBROKER_")}
    environment |= {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "XDG_CONFIG_HOME": str(folder / "config"),
    }
    done = subprocess.run(
        ["bash", "-ec", f"{SCP}\n{script}"],
        cwd=folder,
        env=environment,
        input="a password\n",
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
    )
    assert 0 == done.returncode, done.stdout + done.stderr
    return done.stdout


def step(heading):
    return [typed(block) for block in blocks(PAGE, heading, "console")]


class Service:
    """One machine's broker, started as the unit and its drop-in say."""

    def __init__(self, root, running):
        self.root, self.running = root, running

    def start(self):
        credentials = self.root / "credentials"
        shutil.rmtree(credentials, ignore_errors=True)
        credentials.mkdir()
        for name, path in re.findall(r"^LoadCredential=(.+):/(.+)$", UNIT, re.MULTILINE):
            shutil.copy(self.root / path, credentials / name)
            (credentials / name).chmod(0o440)  # as systemd 254 and newer do
        program, *words = shlex.split(
            re.findall(r"^ExecStart=(.*)$", UNIT.replace("\\\n", " "), re.MULTILINE)[-1]
        )
        assert "/opt/kbroker/bin/kbroker" == program
        words = [re.sub(r"^/var/lib/", f"{self.root}/", word) for word in words]
        words = [word.replace("${CREDENTIALS_DIRECTORY}", str(credentials)) for word in words]
        process = subprocess.Popen([sys.executable, "-P", "-m", "kbroker", *words], stdout=subprocess.PIPE)
        self.process = self.running.enter_context(process)
        self.running.callback(process.kill)

    def wait_until_serving(self):
        assert b"serving" in line_within(self.process, LIMIT_S)

    def stop(self):
        self.process.terminate()
        assert 0 == self.process.wait(LIMIT_S)


@pytest.mark.slow
def test_a_reader_gets_a_secured_cluster_whose_users_can_work(tmp_path, request):
    clients.require("curl", "apt-get install curl")
    running = ExitStack()
    request.addfinalizer(running.close)
    port = free_range(4400)
    admin_port = free_range(port + 6)
    services = [Service(tmp_path / f"machines/{host}:", running) for host in HOSTS]
    for service in services:
        (service.root / "etc/kbroker").mkdir(parents=True)

    (init,) = step("2. Generate the configuration")
    init = re.sub(r"\w\.example\.com", "localhost", init).replace("9404", str(admin_port))
    run(f"{init} --port {port}", tmp_path)
    run(*step("3. Copy the files"), tmp_path)
    for service in services:
        modes = {file.name: file.stat().st_mode & 0o777 for file in (service.root / "etc/kbroker").iterdir()}
        assert {"server.properties", "broker.pem", "ca.pem", "users.txt"} == set(modes)
        assert (0o600, 0o600) == (modes["broker.pem"], modes["users.txt"])

    (tmp_path / "kafka").rename(tmp_path / "hidden")  # a broker cannot read the workstation's files
    for service in services:
        service.start()
    for service in services:
        service.wait_until_serving()
    (tmp_path / "hidden").rename(tmp_path / "kafka")
    _, status = step("4. Start the brokers")
    eventually(lambda: run(status, tmp_path).count("serving"), equals=3, despite=AssertionError)

    run(*step("5. Create a topic and a user"), tmp_path)
    assert run(*step("6. Connect a client"), tmp_path).endswith("hello\n")

    _, clients_work, restart = step("7. Test a failover")
    services[0].stop()
    assert ["again"] == re.findall(r"^(hello|again)$", run(clients_work, tmp_path), re.MULTILINE)
    services[0].start()
    run(restart.removeprefix("systemctl start kbroker").replace("9404", str(admin_port)), tmp_path)


def test_the_service_runs_as_the_user_that_the_manual_creates():
    """With DynamicUser, the data directory is a link, so it can be neither a mount point nor moved aside."""
    (user,) = re.findall(r"^User=(.+)$", UNIT, re.MULTILINE)

    assert not re.search(r"^DynamicUser=", UNIT, re.MULTILINE)
    for page in PAGE, (ROOT / "docs/upgrading.md").read_text():
        assert [user] == re.findall(r"useradd --system .* (\S+)$", page, re.MULTILINE)


def test_the_unit_provides_the_files_that_the_manual_names():
    page = (ROOT / "docs/installing.md").read_text()
    (logs,) = re.findall(r"^LogsDirectory=(.+)$", UNIT, re.MULTILINE)
    (variables,) = re.findall(r"^EnvironmentFile=-(.+)$", UNIT, re.MULTILINE)

    assert f"kbroker.audit.log=/var/log/{logs}/" in page
    assert f"`{variables}`" in page


def test_the_unit_allows_mincore_and_leaves_the_compaction_process_to_the_broker():
    settings = dict(re.findall(r"^(\w+)=(.*)$", UNIT, re.MULTILINE))

    assert "mincore" in settings["SystemCallFilter"].split()
    assert ("mixed", "continue") == (settings["KillMode"], settings["OOMPolicy"])


@pytest.fixture
def secured_broker(tmp_path):
    """Start one broker on the files of `kbroker init --secure`."""
    run(f"kbroker init --secure --port {free_port()}", tmp_path)
    command = [
        sys.executable,
        "-P",
        "-m",
        "kbroker",
        "start",
        "--config",
        tmp_path / "kafka/server.properties",
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as broker:
        try:
            assert b"serving" in line_within(broker, LIMIT_S)
            yield
        finally:
            broker.kill()


@pytest.mark.slow
def test_the_first_user_of_the_security_page_can_produce(tmp_path, secured_broker):
    run("\n".join(map(typed, blocks(SECURITY, "Users", "console"))), tmp_path)

    read = run("kbroker consume orders --stop-at-end --command-config kafka/client.properties", tmp_path)
    assert "hello\n" == read


@pytest.mark.slow
def test_the_password_test_of_the_security_page_logs_in(tmp_path, secured_broker):
    run("kbroker user create ann --client-files ann --command-config kafka/client.properties", tmp_path)
    (doctor,) = re.findall("To test a password, run `(.*?)`", SECURITY)
    address = load_properties(tmp_path / "ann/client.properties")["bootstrap.servers"]

    line = run(f"KBROKER_PASSWORD='a password' {doctor} -b {address} | grep login", tmp_path)

    assert "accepted by SCRAM-SHA-512" in line


EXACTLY_ONCE = """
import json
from confluent_kafka import Consumer, Producer
login = json.load(open("billing/librdkafka.json"))
consumer = Consumer({**login, "group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False})
consumer.subscribe(["orders"])
producer = Producer({**login, "transactional.id": "billing-0"})
producer.init_transactions()
producer.begin_transaction()
producer.produce("invoices", consumer.poll(60).value())
producer.send_offsets_to_transaction(consumer.position(consumer.assignment()), consumer.consumer_group_metadata())
producer.commit_transaction()
consumer.close()
"""


@pytest.mark.slow
def test_the_acls_of_a_transactional_producer_are_sufficient(tmp_path, secured_broker):
    (grants,) = blocks(AUTHORIZATION, "Transactional producers", "console")
    (tmp_path / "service.py").write_text(EXACTLY_ONCE)
    script = f"""
        kbroker() {{ command kbroker "$@" --command-config kafka/client.properties; }}
        kbroker user create billing --client-files billing
        kbroker topic create invoices
        echo order | kbroker produce orders
        {typed(grants)}
        python service.py
        kbroker consume invoices --stop-at-end
    """

    assert run(script, tmp_path).endswith("\norder\n")


@pytest.mark.slow
def test_the_complete_configuration_has_the_options_that_init_writes(tmp_path):
    (shown,) = blocks(SECURITY, "A complete broker configuration", "properties")
    (tmp_path / "shown.properties").write_text(shown)

    run(f"kbroker init --secure --host {','.join(HOSTS)}", tmp_path)

    files = (tmp_path / "kafka/server-0.properties", tmp_path / "shown.properties")
    written, documented = (
        {name: "PATH" if value.startswith("/") else value for name, value in load_properties(file).items()}
        for file in files
    )
    assert written == documented

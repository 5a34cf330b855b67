"""The commands of docs/three-machines.md, docs/security.md and docs/authorization.md work as they are shown.

The machines are directories, and their brokers listen on loopback. `scp` is replaced by `cp`. `Service` replaces systemd:
it reads the real units and the drop-in, copies the credentials, and runs the commands. The installation is not tested.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, closing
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
FILES_UNIT = (ROOT / "packaging/kbroker-files.service").read_text()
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


def setting(unit, name):
    return re.findall(rf"^{name}=(.*)$", unit.replace("\\\n", " "), re.MULTILINE)[-1]


class FilesService:
    """One machine's kbroker-files.service."""

    def __init__(self, root):
        unit = re.sub(r"/(run|etc)/", rf"{root}/\1/", FILES_UNIT).replace("sleep 2", "sleep 0.2")
        name, files = shlex.split(setting(unit, "Environment"))[0].split("=")
        self.copies = root / "run" / setting(unit, "RuntimeDirectory")
        self.copies.mkdir(parents=True)
        options = {"cwd": setting(unit, "WorkingDirectory"), "env": {"PATH": os.defpath, name: files}}
        first_copy = setting(unit, "ExecStartPre").replace(f"${name}", files)
        subprocess.run(shlex.split(first_copy.removeprefix("-")), check=first_copy[0] != "-", **options)
        loop = shlex.split(setting(unit, "ExecStart").replace("$$", "$"))
        self._process = subprocess.Popen(loop, start_new_session=True, **options)

    def close(self):
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGTERM)
            self._process.wait(LIMIT_S)
            shutil.rmtree(self.copies, ignore_errors=True)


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
        assert "kbroker-files.service" == setting(UNIT, "Wants") == setting(UNIT, "After")
        self.files = self.running.enter_context(closing(FilesService(self.root)))
        program, *words = shlex.split(setting(UNIT, "ExecStart"))
        assert "/opt/kbroker/bin/kbroker" == program
        words = [re.sub(r"^/var/lib/", f"{self.root}/", word) for word in words]
        words = [word.replace("=/run/", f"={self.root}/run/") for word in words]
        words = [word.replace("${CREDENTIALS_DIRECTORY}", str(credentials)) for word in words]
        with (self.root / "log").open("a") as log:
            command = [sys.executable, "-P", "-m", "kbroker", *words]
            process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log)
        self.process = self.running.enter_context(process)
        self.running.callback(process.kill)

    def log(self):
        return (self.root / "log").read_text()

    def wait_until_serving(self):
        assert b"serving" in line_within(self.process, LIMIT_S), self.log()

    def stop(self):
        self.process.terminate()
        assert 0 == self.process.wait(LIMIT_S)
        self.files.close()


@pytest.mark.slow
@pytest.mark.parametrize("changes_files", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_reader_gets_a_secured_cluster_whose_users_can_work(tmp_path, request, changes_files):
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

    if not changes_files:
        return
    users = services[0].root / "etc/kbroker/users.txt"
    users.write_text("")
    replace_a_stolen_key(services, tmp_path)
    eventually(lambda: "users=0" in services[0].log())
    shutil.copy(tmp_path / "kafka/users.txt", users)
    eventually(lambda: run(status, tmp_path).count("serving"), equals=3, despite=AssertionError)
    assert ["again"] == re.findall(r"^(hello|again)$", run(clients_work, tmp_path), re.MULTILINE)


def replace_a_stolen_key(services, folder):
    """Follow the steps of docs/certificates.md for broker 1."""
    (first_step,) = re.findall(
        r"^1. Run `kbroker certs revoke .*", (ROOT / "docs/certificates.md").read_text(), re.MULTILINE
    )
    revoke, issue = re.findall("`(kbroker .*?)`", first_step)
    run(f"cd kafka; {revoke} --yes; {issue.replace('HOST', 'localhost')}", folder)
    shutil.copy(folder / "kafka/certs/broker-1.pem", services[1].root / "etc/kbroker/broker.pem")
    eventually(lambda: "changed TLS files taken" in services[1].log())
    for service in services:
        shutil.copy(folder / "kafka/certs/ca.pem", service.root / "etc/kbroker")
    for service in services:
        eventually(lambda service=service: "certificate revoked: cn=broker-1" in service.log())


def test_a_file_is_copied_however_it_is_replaced_and_only_if_it_has_changed(tmp_path):
    (originals := tmp_path / "etc/kbroker").mkdir(parents=True)
    for name in "ca.pem", "users.txt", "server.properties", "first", "second":
        (originals / name).write_text(name)
    (originals / "broker.pem").symlink_to("first")

    def copied():
        return {path.name: path.read_text() for path in files.copies.iterdir()}

    with closing(FilesService(tmp_path)) as files:
        expected = {"broker.pem": "first", "ca.pem": "ca.pem", "users.txt": "users.txt"}
        assert expected == copied()
        unchanged = (files.copies / "broker.pem").stat().st_ctime_ns

        (originals / "ca.pem").unlink()
        (originals / "second").chmod(0o600)
        os.utime(originals / "second", (0, 0))
        (originals / "second").rename(originals / "users.txt")
        expected["users.txt"] = "second"
        eventually(copied, equals=expected, despite=FileNotFoundError)
        assert unchanged == (files.copies / "broker.pem").stat().st_ctime_ns

        shutil.copytree(originals.rename(tmp_path / "former"), originals, symlinks=True)
        (originals / "first").write_text("renewed")
        (originals / "ca.pem").write_text("revoked")
        expected |= {"broker.pem": "renewed", "ca.pem": "revoked"}
        eventually(copied, equals=expected, despite=FileNotFoundError)
        assert {0o640} == {path.stat().st_mode & 0o777 for path in files.copies.iterdir()}


def test_the_copies_are_for_the_brokers_group_and_the_manual_installs_their_unit():
    assert (setting(UNIT, "User"), "0750") == tuple(
        setting(FILES_UNIT, name) for name in ("Group", "RuntimeDirectoryMode")
    )
    for page in PAGE, (ROOT / "docs/upgrading.md").read_text():
        assert f"packaging/{setting(UNIT, 'Wants')} /etc/systemd/system/" in page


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

"""`kbroker dev --secure`: its files, services and refusals. tests/readme covers the failover of three brokers."""

import json
import re
import subprocess
from contextlib import closing
from http.client import HTTPConnection

import pytest
from click.testing import CliRunner

from kbroker.cli.dev.command import dev
from tests.cli.conftest import LIMIT_S
from tests.support.clients import require
from tests.support.console import Visitor


def startup_output(running):
    text = ""
    while "topic describe" not in text:
        line = running.stderr.readline().decode()
        assert line, text
        text += line
    return text


def get_without_login(output, service, path):
    address = re.search(rf"{service} at http://([\w:]+)", output)[1]
    with closing(HTTPConnection(address, timeout=LIMIT_S)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read()


@pytest.mark.slow
def test_a_secured_directory_keeps_its_secrets_and_every_service_needs_a_login(
    process, environment, tmp_path
):
    require("kcat", "apt-get install kcat")
    secrets, file = tmp_path / "my data/secure", tmp_path / "kafka.yaml"
    file.write_text("""{topics: [{name: orders}], schemas: [{subject: ids, schema: '"long"'}]}""")
    options = ["--brokers", "1", "--port", "0", "--data-dir", str(secrets.parent)]
    environment["KBROKER_PASSWORD"] = "for another cluster"
    environment["KBROKER_SCHEMA_REGISTRY"] = "http://another.invalid"

    first = process("dev", "--secure", *options, "--apply", str(file))
    output = startup_output(first)

    assert json.loads((secrets / "librdkafka.json").read_text())["sasl.password"] not in output
    assert [] == [path for path in (secrets, *secrets.rglob("*")) if path.stat().st_mode & 0o077]
    assert 401 == get_without_login(output, "registry", "/subjects")[0]
    assert b"orders" not in get_without_login(output, "console", "/topics")[1]
    visitor = Visitor.with_link(re.search(r"console at (\S+)", output)[1])
    assert "orders" in visitor.get("/topics").text
    assert "ids AVRO" in visitor.get("/schemas").text
    first.terminate()
    assert 1 == len(first.communicate(timeout=LIMIT_S)[0].splitlines())
    kept = {path: path.read_bytes() for path in (secrets / "users.txt", *secrets.glob("certs/*"))}

    unsecured = process("dev", *options)
    assert b"contains a secured cluster. Add `--secure`" in unsecured.communicate(timeout=LIMIT_S)[1]
    assert 1 == unsecured.returncode
    for folder in (secrets.parent, secrets.parent / "broker-0"):
        single = process("start", "--port", "0", "--data-dir", str(folder))
        assert b"belongs to a secured cluster" in single.communicate(timeout=LIMIT_S)[1]
        assert 1 == single.returncode

    del environment["KBROKER_PASSWORD"]
    second = process("dev", "--secure", *options, "--no-console")
    output = startup_output(second)

    assert kept == {path: path.read_bytes() for path in kept}
    assert 401 == get_without_login(output, "registry", "/subjects")[0]
    commands = output.partition("another terminal:\n")[2]
    assert subprocess.check_output(["sh", "-ec", commands], env=environment, timeout=LIMIT_S).startswith(
        b"hello\n"
    )
    second.terminate()
    assert 0 == second.wait(LIMIT_S)


@pytest.mark.slow
def test_a_temporary_cluster_removes_its_data_and_secrets(process, environment, tmp_path):
    environment["TMPDIR"] = str(tmp_path)
    running = process("dev", "--secure", "--brokers", "1", "--port", "0")
    assert f"{tmp_path}/kbroker-dev-" in startup_output(running)

    running.terminate()

    assert 0 == running.wait(LIMIT_S)
    assert [] == list(tmp_path.glob("kbroker-dev-*"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "shown"), [([], {"denied"}), (["--set", "kbroker.audit.log=stderr"], {"changed", "denied"})]
)
def test_denials_are_shown_and_changes_only_if_the_audit_log_was_set(process, tmp_path, options, shown):
    options = [*options, "--set", "kbroker.sasl.users=ann=secret", "--data-dir", tmp_path, "--no-console"]
    running = process("dev", "--secure", "--brokers", "1", "--port", "0", *options)
    servers = re.search(r"serving on (\S+),", running.stdout.readline().decode())[1]
    admin, ann = tmp_path / "secure/client.properties", tmp_path / "ann.properties"
    ann.write_text(re.sub("username=.*", 'username="ann" password="secret";', admin.read_text()))

    for login, status in ((admin, 0), (ann, 1)):
        creation = process(
            "topic", "create", f"{login.stem}-orders", "-b", servers, "--command-config", login
        )
        assert status == creation.wait(LIMIT_S)
    running.terminate()

    assert shown == set(re.findall(r'"audit": "([^"]+)"', running.communicate(timeout=LIMIT_S)[1].decode()))


def test_an_option_cannot_turn_security_off():
    plaintext = "listener.security.protocol.map=CLIENT:PLAINTEXT"

    result = CliRunner().invoke(dev, ["--secure", "--port", "0", "--set", plaintext])

    assert 2 == result.exit_code
    assert "cannot be changed when --secure is used" in result.output


def test_an_unrelated_directory_named_secure_is_left_alone(tmp_path):
    (tmp_path / "secure").mkdir()

    result = CliRunner().invoke(dev, ["--secure", "--port", "0", "--data-dir", str(tmp_path)])

    assert "does not belong to a secured cluster" in result.output
    assert [tmp_path / "secure"] == list(tmp_path.rglob("*"))

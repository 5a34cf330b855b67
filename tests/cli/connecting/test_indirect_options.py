"""Client properties whose secrets stand elsewhere: config providers, and the JAAS file of KAFKA_OPTS."""

from __future__ import annotations

import pytest

from kbroker.cli import kafka_tools
from kbroker.testing import Broker

PACKAGE = "org.apache.kafka.common.config.provider"
PROVIDERS = f"""config.providers=env,file,dir
config.providers.env.class={PACKAGE}.EnvVarConfigProvider
config.providers.file.class={PACKAGE}.FileConfigProvider
config.providers.dir.class={PACKAGE}.DirectoryConfigProvider
"""
MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"


@pytest.fixture(scope="module")
def secured():
    options = {"listeners": "SASL_PLAINTEXT://127.0.0.1:0", "sasl.enabled.mechanisms": "PLAIN"}
    with Broker(
        options, kbroker_sasl_users="ann=secret", connection_failed_authentication_delay_ms=0
    ) as running:
        running.create_topic("secured")
        yield running


@pytest.fixture
def file_with(secured, tmp_path, monkeypatch, cli):
    """Write client properties for `secured`. The password is in a variable, a properties file and a file of its own."""
    monkeypatch.delenv("KBROKER_BOOTSTRAP")
    monkeypatch.setenv("APP_PASSWORD", "secret")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "secrets.properties").write_text("password=secret\n")
    (tmp_path / "password").write_text("secret")

    def write(text):
        path = tmp_path / "client.properties"
        path.write_text(
            f"bootstrap.servers={secured.bootstrap_servers}\nsecurity.protocol=SASL_PLAINTEXT\n{text}\n"
        )
        return path

    return write


def login(password):
    return f'sasl.jaas.config={MODULE} required username="ann" password="{password}";'


@pytest.mark.parametrize(
    "placeholder", ["${env:APP_PASSWORD}", "${file:secrets.properties:password}", "${dir:.:password}"]
)
def test_a_placeholder_is_resolved_by_subcommands_the_mirror_and_kafkas_tools(
    cli, broker, secured, file_with, placeholder
):
    file = file_with(PROVIDERS + login(placeholder))

    assert "secured" in cli("topic", "list", "--command-config", file).out
    assert "secured" in cli("mirror", "status", "--from", file, "-b", broker.bootstrap_servers).out
    assert 0 == kafka_tools.main(["kafka-topics", "--command-config", str(file), "--list"])


@pytest.mark.parametrize("ending", [b"\n", b"\r\n"])
def test_the_line_break_that_ends_a_password_file_is_no_part_of_the_login(cli, file_with, tmp_path, ending):
    (tmp_path / "password").write_bytes(b"secret" + ending)
    file = file_with(PROVIDERS + login("${dir:.:password}"))

    assert "secured" in cli("topic", "list", "--command-config", file).out


def test_a_profile_keeps_its_placeholder_and_works_from_another_folder(cli, file_with, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    cli(
        "profile",
        "create",
        "app",
        "--command-config",
        file_with(PROVIDERS + login("${file:secrets.properties:password}")),
    )
    monkeypatch.chdir("/")

    assert "secured" in cli("topic", "list", "--profile", "app").out
    assert '"secret"' not in (tmp_path / "kbroker/profiles/app.properties").read_text()


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (
            PROVIDERS + login("${env:UNSET_PASSWORD}"),
            "sasl.jaas.config: the variable UNSET_PASSWORD is not set",
        ),
        (
            login("${env:APP_PASSWORD}"),
            "the config provider env, which is not declared. Add env to config.providers",
        ),
    ],
)
def test_a_placeholder_without_a_value_is_not_sent_as_the_password(cli, file_with, text, why):
    assert why in cli("topic", "list", "--command-config", file_with(text), code=1).err


def test_a_missing_secret_of_an_unused_option_stops_only_its_users(cli, file_with):
    unused = "\nssl.key.password=${env:UNSET}\ngroup.id=${env:UNSET}\nbasic.auth.user.info=${env:UNSET}"
    file = file_with(PROVIDERS + login("secret") + unused)

    cli("topic", "list", "--command-config", file)
    assert (
        "basic.auth.user.info: the variable UNSET"
        in cli("schema", "list", "--command-config", file, code=1).err
    )


@pytest.fixture
def jaas_file(tmp_path, monkeypatch):
    path = tmp_path / "client.jaas"
    monkeypatch.setenv("KAFKA_OPTS", f"-Xmx1g -Djava.security.auth.login.config={path} -Dapp.password=secret")
    return path


def test_the_jaas_file_logs_in_where_the_properties_name_no_user(cli, file_with, jaas_file):
    jaas_file.write_text(
        f'KafkaClient {{\n  {MODULE} required\n  username="ann"\n  password="${{app.password}}";\n}};\n'
    )
    file = file_with("")

    assert "secured" in cli("topic", "list", "--command-config", file).out
    assert 0 == kafka_tools.main(["kafka-topics", "--command-config", str(file), "--list"])


def test_the_properties_win_over_the_jaas_file_and_a_missing_section_is_named(cli, file_with, jaas_file):
    jaas_file.write_text(f"KafkaServer {{ {MODULE} required; }};")

    cli("topic", "list", "--command-config", file_with(login("secret")))
    assert "no KafkaClient section" in cli("topic", "list", "--command-config", file_with(""), code=1).err

"""Placeholders of Kafka's config providers are replaced, or stop the start."""

from __future__ import annotations

import pytest

from kbroker.config import ConfigOp, ResourceType, Settings
from kbroker.config.alter import SET
from kbroker.config.checks import check_alter
from kbroker.errors import KafkaError, StartError

PROVIDERS = {
    "listeners": "SSL://localhost:9093",
    "config.providers": "file, dir,env,vault",
    "config.providers.file.class": "org.apache.kafka.common.config.provider.FileConfigProvider",
    "config.providers.dir.class": "org.apache.kafka.common.config.provider.DirectoryConfigProvider",
    "config.providers.env.class": "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
    "config.providers.env.param.allowlist.pattern": "KEY_.*",
    "config.providers.vault.class": "com.example.Vault",
}


@pytest.fixture
def load(tmp_path):
    (tmp_path / "secrets.properties").write_text("key=hunter2\n")
    (tmp_path / "key").write_text("hunter2\n")

    def with_option(name, value):
        given = {
            "config.providers.dir.param.allowed.paths": str(tmp_path),
            name: value.replace("DIR", str(tmp_path)),
        }
        return Settings.load(PROVIDERS | given, environment={"KEY_END": "ter2", "OTHER": "hunter2"})

    return with_option


@pytest.mark.parametrize(
    "value", ["${file:DIR/secrets.properties:key}", "${dir:DIR:key}", "hun${env:KEY_END}"]
)
def test_a_placeholder_is_replaced(load, value):
    settings = load("ssl.key.password", value)

    assert ("hunter2", []) == (settings.ssl_key_password, settings.ignored)


@pytest.mark.parametrize(
    ("value", "why"),
    [
        ("${file:DIR/secrets.properties:other}", "has no key other"),
        ("${file:DIR/none:key}", "none cannot be read"),
        ("${dir:DIR:../key}", "Add it to config.providers.dir.param.allowed.paths"),
        ("${env:KEY_UNSET}", "KEY_UNSET is not set"),
        ("${env:OTHER}", "OTHER is not allowed"),
        ("${vault:kafka:key}", "com.example.Vault is a Java class"),
    ],
)
def test_a_placeholder_without_a_value_stops_the_start(load, value, why):
    with pytest.raises(StartError, match=f"^ssl.key.password: .*{why}"):
        load("ssl.key.password", value)


def test_an_option_without_effect_needs_no_provider(load):
    assert ["num.io.threads"] == load("num.io.threads", "${vault:kafka:threads}").ignored


def test_a_placeholder_is_refused_as_a_dynamic_value():
    change = ConfigOp("listener.name.ssl.ssl.key.password", SET, "${env:KEY_END}")

    with pytest.raises(KafkaError, match="only at startup"):
        check_alter(Settings(PROVIDERS), ResourceType.BROKER, "0", [change], {})

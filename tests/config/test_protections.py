"""A restriction takes effect or stops the start, and no message about a file repeats a secret."""

from __future__ import annotations

import re

import pytest
import trustme

from kbroker.config import Settings
from kbroker.errors import StartError

SECURED = {
    "listeners": "APPS://localhost:9093,OPEN://localhost:9092",
    "listener.security.protocol.map": "APPS:SASL_SSL,OPEN:PLAINTEXT,SPARE:SSL,SSL:SSL",
    "controller.listener.names": "CONTROLLER",
    "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
    "ssl.truststore.location": "/ca.jks",
    "authorizer.class.name": "StandardAuthorizer",
}


@pytest.mark.parametrize(
    ("line", "fix"),
    [
        ("listener.name.APPS.ssl.client.auth=required", "Use the prefix listener.name.apps,"),
        ("listener.name.app.ssl.client.auth=required", "Use the prefix listener.name.apps,"),
        ("listener.name.ssl.ssl.truststore.location=/few.jks", "Use the prefix listener.name.apps,"),
        ("listener.name.APPS.plain.sasl.jaas.config=hunter2", "Use the prefix listener.name.apps,"),
        ("listener.name.app.oauthbearer.sasl.oauthbearer.expected.issuer=ours", "listener.name.apps,"),
        ("listner.name.apps.ssl.client.auth=required", "Use the prefix listener.name."),
        ("listener.name.apps.plain.ssl.client.auth=required", "Use listener.name.apps.ssl.client.auth"),
        ("listener.name.apps.plain.sasl.enabled.mechanisms=PLAIN", "cannot be set per mechanism"),
        ("listener.name.apps.ssl.truststore.certificates=hunter2", "Remove one of them"),
        ("ssl.engine.factory.class=com.example.Pinning", "Java plug-in"),
        ("create.topic.policy.class.name=com.example.Policy", "Java plug-in"),
    ],
)
def test_a_restriction_without_effect_stops_the_start(line, fix):
    with pytest.raises(StartError, match=re.escape(fix)) as refused:
        Settings.load(SECURED, [line])

    assert str(refused.value).startswith(line.partition("=")[0])
    assert "hunter2" not in str(refused.value)


@pytest.mark.parametrize(
    "line",
    [
        "listener.name.APPS.ssl.client.auth=none",
        "listener.name.app.ssl.keystore.location=/broker.jks",
        "listener.name.controller.ssl.client.auth=required",
        "listener.name.spare.ssl.client.auth=required",
        "listener.name.open.ssl.keystore.location=/broker.jks",
        "listener.name.apps.scram-sha-256.sasl.jaas.config=ScramLoginModule required;",
        "ssl.client.auth=required",
        "ssl.enabled.protocols=TLSv1.2,TLSv1.1,TLSv1",
        "security.protocol=SASL_SSL",
        "sasl.mechanism=PLAIN",
    ],
)
def test_another_option_that_kafka_ignores_too_is_named(line):
    assert [line.partition("=")[0]] == [words.split()[0] for words in Settings.load(SECURED, [line]).ignored]


def test_a_listener_may_have_its_own_issuer():
    settings = Settings.load(SECURED, ["listener.name.apps.sasl.oauthbearer.expected.issuer=ours"])

    assert "ours" == settings.of_listener("APPS", "sasl.oauthbearer.expected.issuer", "OAUTHBEARER")
    assert [] == settings.ignored


def test_security_options_of_a_broker_without_security_are_named():
    settings = Settings({"super.users": "User:a", "kbroker.sasl.users": "a=b"})

    assert [
        "kbroker.sasl.users (no listener uses SASL)",
        "super.users (there is no authorizer)",
    ] == settings.ignored


def test_a_clients_security_protocol_does_not_pass_for_a_secured_listener():
    with pytest.raises(StartError, match="all listeners would remain PLAINTEXT"):
        Settings({"security.protocol": "SSL"})


def refusal_of(tmp_path, text):
    (tmp_path / "server.properties").write_text(text)
    with pytest.raises(StartError) as refused:
        Settings.load(tmp_path / "server.properties")
    return str(refused.value)


@pytest.mark.parametrize("first", [0, 1], ids=["whole", "without its first line"])
@pytest.mark.parametrize("before", ["ssl.keystore.key=", "ssl.keystore.key=\n", ""])
def test_a_key_that_is_pasted_without_backslashes_is_not_printed(tmp_path, before, first):
    lines = trustme.CA().private_key_pem.bytes().decode().splitlines()

    message = refusal_of(tmp_path, before + "\n".join(lines[first:]))

    assert re.search(r"line \d.*backslash", message)
    assert not any(line[:12] in message for line in lines[1:-1])


@pytest.mark.parametrize(
    "text",
    [
        "ssl.key.password=\nhunter2",
        "ssl.key.password=\nhunter2:and more",
        'sasl.jaas.config=PlainLoginModule required user_a=\n"hunter2";',
        "node.id=1\nnum.partitions=3\\\nssl.key.password=hunter2",
        "node.id=1\nlisteners=SSL://:9093 ssl.key.password=hunter2",
    ],
)
def test_a_password_on_a_wrong_line_is_named_by_the_lines_number(tmp_path, text):
    message = refusal_of(tmp_path, text)

    assert "server.properties line 2: " in message
    assert "hunter2" not in message


def test_a_stray_password_that_looks_like_an_option_of_a_plugin_is_not_logged(tmp_path):
    (tmp_path / "server.properties").write_text("listeners=SSL://:9093\nssl.key.password=\nmy.hunter2")

    assert ["line#3.unnamed"] == Settings.load(tmp_path / "server.properties").ignored


def test_an_override_without_its_equals_sign_is_not_printed():
    with pytest.raises(StartError, match=r"^'ssl\.key\.password\.\.\.' is not in the format name=value"):
        Settings.load({}, ["ssl.key.password:hunter2"])

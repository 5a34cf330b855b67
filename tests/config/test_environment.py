"""Options in environment variables, as the users of Apache Kafka's container image write them."""

import pytest

from kbroker.config.environment import from_environment, option_name
from kbroker.errors import StartError

PEM = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----"


def no_file(path):
    raise AssertionError(path)


def options(read=no_file, **variables):
    return from_environment(variables, read).options


@pytest.mark.parametrize(
    ("variable", "name"),
    [
        ("KAFKA_LOG_RETENTION_MS", "log.retention.ms"),
        ("KAFKA_LISTENER_NAME_CLIENT__SIDE_SSL_CLIENT_AUTH", "listener.name.client_side.ssl.client.auth"),
        (
            "KAFKA_LISTENER_NAME_INTERNAL_SCRAM___SHA___256_SASL_JAAS_CONFIG",
            "listener.name.internal.scram-sha-256.sasl.jaas.config",
        ),
        ("KAFKA_A____B", "a-.b"),
        ("KAFKA_KAFKA_METRICS_REPORTERS", "kafka.metrics.reporters"),
        ("KAFKA_KBROKER_FSYNC_BEFORE_ACK", "kbroker.fsync.before.ack"),
    ],
)
def test_underscores_stand_for_dots_underscores_and_dashes(variable, name):
    assert name == option_name(variable)


def test_variables_of_other_programs_and_of_the_java_process_are_no_options():
    found = from_environment(
        {
            "HOME": "/",
            "KBROKER_LOG": "json",
            "KAFKA_HEAP_OPTS": "-Xmx1G",
            "KAFKA_VERSION": "4.3.0",
            "KAFKA": "x",
        },
        no_file,
    )

    assert ({}, {}) == (found.options, found.unknown)


def test_options_that_only_kafka_or_a_plugin_knows_are_taken():
    given = {"KAFKA_PROCESS_ROLES": "broker", "KAFKA_CONFLUENT_SUPPORT_METRICS_ENABLE": "false"}

    assert {"process.roles": "broker", "confluent.support.metrics.enable": "false"} == options(**given)


def test_a_name_that_is_no_option_is_left_out():
    found = from_environment({"KAFKA_LOG_RETENTOIN_MS": "1", "KAFKA_NUM_PARTITIONS": "3"}, no_file)

    assert {"num.partitions": "3"} == found.options
    assert {"KAFKA_LOG_RETENTOIN_MS": "log.retentoin.ms"} == found.unknown


def test_a_secret_comes_from_a_file():
    files = {"/run/secrets/password": "s3cret \\ \n"}

    assert {"ssl.key.password": "s3cret \\ "} == options(
        files.__getitem__, KAFKA_SSL_KEY_PASSWORD_FILE="/run/secrets/password"
    )


def test_an_option_whose_own_name_ends_in_file_is_no_secret():
    assert {"sasl.oauthbearer.assertion.file": "/a"} == options(KAFKA_SASL_OAUTHBEARER_ASSERTION_FILE="/a")


def test_two_variables_for_one_option_are_refused():
    with pytest.raises(StartError, match="KEY_PASSWORD and KAFKA_SSL_KEY_PASSWORD_FILE both set"):
        options(lambda path: "b", KAFKA_SSL_KEY_PASSWORD="a", KAFKA_SSL_KEY_PASSWORD_FILE="/b")


def test_a_backslash_escapes_as_in_a_file_of_properties():
    assert {"ssl.key.password": "a\\b"} == options(KAFKA_SSL_KEY_PASSWORD=r"a\\b")


@pytest.mark.parametrize("text", [PEM, PEM + "\n", PEM.replace("\n", "\\n"), PEM.replace("\n", "\\n\\\n")])
def test_a_certificate_keeps_its_lines(text):
    assert {"ssl.truststore.certificates": PEM} == options(KAFKA_SSL_TRUSTSTORE_CERTIFICATES=text)

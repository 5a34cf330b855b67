"""Values as people type them: the refusal says what to write."""

import pytest

from kbroker.config import Settings
from kbroker.errors import StartError


def refusal(assignment):
    with pytest.raises(StartError) as refused:
        Settings.load({}, [assignment])
    return str(refused.value)


@pytest.mark.parametrize(
    "typed, right",
    [
        ("log.retention.bytes=1GB", "1073741824"),
        ("log.retention.bytes=1.5 GiB", "1610612736"),
        ("message.max.bytes=10m", "10485760"),
        ("log.retention.ms=7d", "604800000"),
        ("log.retention.hours=7 days", "168"),
        ("log.retention.minutes=2h", "120"),
        ("log.retention.ms=1_000_000", "1000000"),
        ("log.retention.ms=1,000,000", "1000000"),
        ("log.retention.ms=1.000.000", "1000000"),
        ("log.retention.ms=1 000 000", "1000000"),
        ("num.partitions=3.0", "3"),
        ('num.partitions="3"', "3"),
        ("num.partitions='3'", "3"),
        ("num.partitions=3 # enough", "3"),
        ("auto.create.topics.enable=no", "false"),
        ("auto.create.topics.enable=1", "true"),
        ('auto.create.topics.enable="true"', "true"),
        ("compression.type=GZIP", "gzip"),
    ],
)
def test_a_value_in_another_form_is_refused_with_the_one_to_write(typed, right):
    name = typed.partition("=")[0]

    assert refusal(typed).endswith(f". Use {name}={right}")


@pytest.mark.parametrize(
    "typed",
    [
        "log.retention.ms=forever",
        "log.retention.ms=1GB",
        "log.retention.hours=90m",  # no whole number of hours
        "num.partitions=3k",
        "num.partitions=0",
        "log.segment.bytes=100k",  # below what is allowed
        f"log.retention.ms={'9' * 5000}d",
    ],
)
def test_a_refusal_without_a_value_to_suggest_says_what_is_allowed(typed):
    assert ". Set it to a whole number (" in refusal(typed)


@pytest.mark.parametrize("typed", ["True", "TRUE", " true "])
def test_booleans_are_read_in_any_case(typed):
    assert Settings.load({}, [f"auto.create.topics.enable={typed}"]).auto_create_topics_enable


def test_a_value_that_is_left_to_an_unknown_config_provider_is_refused():
    given = {"config.providers": "env, file", "ssl.keystore.password": "${file:/run/secrets/kafka:password}"}

    with pytest.raises(StartError, match=r"^ssl\.keystore\.password: config\.providers\.file\.class"):
        Settings.load(given)
    assert "${env" == Settings.load({**given, "ssl.keystore.password": "${env"}).ssl_keystore_password

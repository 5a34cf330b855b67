"""Kafka's rules for the configs of tiered topics."""

import pytest

from kbroker.config import Settings
from kbroker.config.alter import APPEND, DELETE, SET, ConfigOp
from kbroker.config.checks import check_alter, check_topic
from kbroker.config.options import ResourceType
from kbroker.config.tiering import COPY_DISABLE, DELETE_ON_DISABLE, REMOTE_STORAGE_ENABLE, is_tiered
from kbroker.errors import ErrorCode, KafkaError

ON = {REMOTE_STORAGE_ENABLE: "true"}


@pytest.fixture
def settings():
    return Settings({"kbroker.bucket.url": "s3://memory/backup"})


def alter(settings, current, *ops, replace=False):
    ops = [ConfigOp(*each) for each in ops]
    return check_alter(settings, ResourceType.TOPIC, "t", ops, current, replace=replace)


@pytest.mark.parametrize(
    ("configs", "message"),
    [
        ({"cleanup.policy": "delete, compact"}, "only supports topics with cleanup.policy=delete"),
        (
            {"retention.ms": "5", "local.retention.ms": "6"},
            "Invalid value 6 for configuration local.retention.ms: "
            "Value must not be more than retention.ms property value: 5",
        ),
        ({"local.retention.ms": "-1"}, "Value must not be -1 as retention.ms value is set as 604800000."),
        (
            {"retention.bytes": "0", "local.retention.bytes": "1"},
            "more than retention.bytes property value: 0",
        ),
        (
            {COPY_DISABLE: "true", "local.retention.bytes": "1"},
            "`retention.bytes` must be set to the identical",
        ),
    ],
)
def test_contradictions_are_refused_only_in_a_tiered_topic(settings, configs, message):
    assert configs == check_topic(settings, configs)
    with pytest.raises(KafkaError, match=message) as refused:
        check_topic(settings, ON | configs)
    assert ErrorCode.INVALID_CONFIG is refused.value.code
    with pytest.raises(KafkaError, match=message):
        alter(settings, configs, (REMOTE_STORAGE_ENABLE, SET, "true"))


@pytest.mark.parametrize(
    "configs",
    [
        {"cleanup.policy": ""},
        {"retention.ms": "-1", "local.retention.ms": "-1"},
        {COPY_DISABLE: "true", "retention.ms": "5", "local.retention.ms": "5"},
    ],
)
def test_a_tiered_topic_takes_limits_that_agree(settings, configs):
    assert ON | configs == check_topic(settings, ON | configs)


@pytest.mark.parametrize(
    ("op", "replace"),
    [
        ((REMOTE_STORAGE_ENABLE, SET, "false"), False),
        ((REMOTE_STORAGE_ENABLE, DELETE), False),
        (("retention.ms", SET, "5"), True),
    ],
)
def test_each_way_to_switch_off_needs_the_consent_to_delete(settings, op, replace):
    with pytest.raises(KafkaError, match="invalid to disable remote storage without deleting"):
        alter(settings, ON, op, replace=replace)
    assert 2 == len(alter(settings, ON, op, (DELETE_ON_DISABLE, SET, "true"), replace=replace))


def test_a_later_default_neither_compacts_a_tiered_topic_nor_blocks_its_changes(settings):
    settings.apply_dynamic("", {"log.cleanup.policy": "compact,delete"})

    assert {"delete"} == settings.topic_config(ON).cleanup_policy
    assert 1 == len(alter(settings, ON, ("retention.ms", SET, "5")))
    with pytest.raises(KafkaError, match="only supports"):
        alter(settings, ON, ("cleanup.policy", APPEND, "compact"))
    with pytest.raises(KafkaError, match="only supports"):
        check_topic(settings, ON)


def test_a_broker_without_a_bucket_changes_a_topic_that_is_tiered_already():
    assert 1 == len(alter(Settings({}), ON, ("retention.ms", SET, "5")))


@pytest.mark.parametrize("text", ["true", " TRUE\t", "\x00true", "\u00a0true", "false"])
def test_the_feature_level_sees_each_spelling_that_a_partition_takes_for_tiered(settings, text):
    configs = {REMOTE_STORAGE_ENABLE: text}
    assert is_tiered(configs) or not settings.topic_config(configs).remote_storage_enable

"""The config resource BROKER_LOGGER: shows and changes the levels of this process's loggers.

A level lasts until the process ends, as in Kafka. Embedded brokers of one process share their log levels.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from kbroker.config.alter import DELETE, SET
from kbroker.config.options import ConfigSource, ConfigType
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import BrokerId
from kbroker.observe import logs
from kbroker.protocol.messages.configs import DescribeConfigsResourceResult, IncrementalAlterableConfig
from kbroker.server.call import Call
from kbroker.server.services import Services


class LevelChange(NamedTuple):
    """New log levels by logger name. None resets a logger to the root logger's level."""

    levels: Mapping[str, str | None]

    def apply(self, services: Services, call: Call) -> None:
        """Set the levels, and record the change."""
        from kbroker.cluster.changes.entries import differences
        from kbroker.protocol.messages.changes import Action, Kind, Subject
        from kbroker.server.handlers.noting import note_values

        before = logs.levels()
        for name, level in self.levels.items():
            logs.set_level(name, level)
        values = [each for each in differences(Kind.CONFIG, before, logs.levels()) if each[1] in self.levels]
        note_values(services, call, Subject.BROKER_LOGGER, str(services.node_id), Action.ALTER, values)


def logger_rows(keys: frozenset[str]) -> Iterator[DescribeConfigsResourceResult]:
    """Return a row for each logger with its level."""
    return (
        DescribeConfigsResourceResult(
            name=name,
            value=level,
            config_source=ConfigSource.DYNAMIC_BROKER_LOGGER,
            config_type=ConfigType.UNKNOWN,
            documentation="",
        )
        for name, level in logs.levels().items()
        if not keys or name in keys
    )


def checked_levels(
    node_id: BrokerId, broker: str, asked: Iterable[IncrementalAlterableConfig]
) -> LevelChange:
    """Return the requested change of log levels. Raises KafkaError with Kafka's error codes if it is invalid."""
    if not (broker.removeprefix("-").isdigit() and broker.isascii()):
        raise _invalid_request(f"Node id must be an integer, but it is: {broker}")
    if broker != str(node_id):
        raise _invalid_request(f"Unexpected node id. Expected {node_id}, but received {broker}")
    known, levels = logs.levels(), {}
    for each in asked:
        if each.config_operation not in (SET, DELETE):
            raise _invalid_request(
                f"Operation {each.config_operation} is not allowed for the BROKER_LOGGER resource"
            )
        if each.name in levels:
            raise _invalid_request("Error due to duplicate config keys")
        if each.name not in known:
            raise _invalid_config(
                f"Logger {each.name} does not exist! The available loggers are {', '.join(known)}."
            )
        levels[each.name] = _level(each)
    return LevelChange(levels)


def _level(asked: IncrementalAlterableConfig) -> str | None:
    if asked.config_operation == DELETE:
        if asked.name == logs.ROOT:
            raise _invalid_request("Removing the log level of the root logger is not allowed")
        return None
    if asked.value is None:
        raise _invalid_request(f"Null value not supported for : {asked.name}")
    if asked.value not in logs.KAFKA_LEVELS:
        raise _invalid_config(
            f"Cannot set the log level of {asked.name} to {asked.value} as it is not a supported log level. "
            f"Valid log levels are {', '.join(sorted(logs.KAFKA_LEVELS))}"
        )
    return asked.value


def _invalid_request(why: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_REQUEST, why)


def _invalid_config(why: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_CONFIG, why)

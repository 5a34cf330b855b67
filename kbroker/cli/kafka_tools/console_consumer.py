"""kafka-console-consumer prints records on stdout. It joins a consumer group only if the user specifies one."""

from __future__ import annotations

import asyncio
import sys
from argparse import Namespace
from collections.abc import Mapping, Sequence
from pathlib import Path

from kbroker.cli.common import Failure
from kbroker.cli.connecting.client_settings import load_properties
from kbroker.cli.kafka_tools.connecting import PAUSE_SECONDS, client_parser, client_properties, run
from kbroker.cli.kafka_tools.flags import (
    INT64_MAX,
    Parser,
    choose,
    is_true,
    number,
    one_of,
    topic_pattern,
    warn,
)
from kbroker.cli.kafka_tools.formatter import DEFAULTS, Formatter
from kbroker.cli.records.reading import Reader, follow, read_as_member, record_output
from kbroker.client.admin.isolation import LEVELS
from kbroker.client.admin.positions import BEGINNING, END, Position
from kbroker.client.cluster import Cluster
from kbroker.client.tasks import until_one_ends
from kbroker.errors import KafkaError
from kbroker.model import PartitionKey

STARTS = {"earliest": BEGINNING, "latest": END}
FORMATTERS = (
    "org.apache.kafka.tools.consumer.DefaultMessageFormatter",
    "kafka.tools.DefaultMessageFormatter",
)


def main(args: Sequence[str]) -> None:
    flags = _parser().read(args)
    properties = client_properties(flags)
    flags.group = _group(flags, properties)
    one_of(flags, "--topic", "--include")
    if flags.partition is not None:
        one_of(flags, "--partition", "--group", "--include")
    start, formatter = _start(flags, properties), _formatter(flags)
    level = flags.isolation_level or properties.get("isolation.level", "read_uncommitted")
    isolation = choose("isolation.level", level, LEVELS)
    create = is_true(properties.get("allow.auto.create.topics", "true"))
    timeout_ms = flags.timeout_ms if flags.timeout_ms >= 0 else None

    async def consume(cluster: Cluster, flags: Namespace) -> None:
        limit = flags.max_messages if flags.max_messages >= 0 else None
        reader = Reader(cluster, formatter, max_records=limit, isolation=isolation, progress=False)
        tasks = [asyncio.create_task(_read(reader, flags, start, create=create), name="reading")]
        if timeout_ms is not None:
            tasks.append(asyncio.create_task(_until_idle(reader, timeout_ms / 1000), name="timeout"))
        try:
            for task in await until_one_ends(tasks):
                task.result()
        finally:
            warn(f"Processed a total of {reader.records} messages")

    run(flags, consume, properties=properties, wait_ms=timeout_ms)


def _parser() -> Parser:
    parser = client_parser(
        "kafka-console-consumer", "Print the records of topics.", config_flags=["--consumer.config"]
    )
    parser.flag("--topic", help="the topic to read")
    parser.flag("--include", "--whitelist", type=topic_pattern, metavar="REGEX", help="the topics to read")
    parser.flag("--group", help="read as a member of this group, and commit offsets")
    parser.switch("--from-beginning", help="start at the earliest offset instead of the latest")
    parser.flag("--partition", type=number(0), metavar="N", help="read only this partition")
    parser.flag(
        "--offset",
        type=_offset,
        help="the offset to start from: earliest, latest or a number (requires --partition)",
    )
    parser.flag("--max-messages", type=number(-1), default=-1, metavar="N", help="stop after N records")
    parser.flag(
        "--timeout-ms",
        type=number(-1),
        default=-1,
        metavar="MS",
        help="stop if no record arrives for this long",
    )
    parser.flag("--isolation-level", choices=LEVELS, help="read_committed skips aborted transactions")
    parser.pairs("--command-property", "--consumer-property", help="set a client property")
    parser.pairs("--formatter-property", "--property", help=", ".join(DEFAULTS))
    parser.flag("--formatter-config", type=Path, metavar="FILE", help="read formatter properties from a file")
    parser.flag(
        "--formatter", choices=FORMATTERS, metavar="CLASS", help="only DefaultMessageFormatter is supported"
    )
    for name in ("--key-deserializer", "--value-deserializer"):
        parser.flag(name, metavar="CLASS", help="Kafka's String, Short, Integer or Long deserializer")
    parser.ignored("--new-consumer", "--skip-message-on-error")
    parser.unsupported(
        "--enable-systest-events", cure="It is only used by Kafka's system tests, so you can omit it"
    )
    return parser


def _offset(text: str) -> Position:
    return STARTS.get(text.lower()) or Position(offset=number(0, INT64_MAX)(text))


def _group(flags: Namespace, properties: Mapping[str, str]) -> str | None:
    names: set[str | None] = {flags.group, properties.get("group.id")} - {None}
    if "" in names:
        raise Failure("the group name is empty. Specify a name, or omit --group and group.id")
    if len(names) > 1:
        raise Failure("--group and group.id specify different groups. Remove one of them")
    if names and not is_true(properties.get("enable.auto.commit", "true")):
        raise Failure("enable.auto.commit=false is not supported with a group. Consume without a group")
    return next(iter(names), None)


def _start(flags: Namespace, properties: Mapping[str, str]) -> Position:
    offset: Position | None = flags.offset
    if offset is not None:
        one_of(flags, "--partition")
        one_of(flags, "--offset", "--from-beginning")
        return offset
    if flags.from_beginning:
        return BEGINNING
    return choose("auto.offset.reset", properties.get("auto.offset.reset", "latest"), STARTS)


def _formatter(flags: Namespace) -> Formatter:
    options = load_properties(flags.formatter_config, "--formatter-config") | dict(flags.formatter_property)
    for part, deserializer in (("key", flags.key_deserializer), ("value", flags.value_deserializer)):
        if deserializer:
            options[f"{part}.deserializer"] = deserializer
    return Formatter(record_output(), options, safe=sys.stdout.isatty())


async def _read(reader: Reader, flags: Namespace, start: Position, *, create: bool) -> None:
    if reader.left == 0:
        return
    cluster = reader.cluster
    tps = await _partitions(cluster, flags, create=create)
    if not tps:
        warn(f"Waiting for topic {flags.topic or flags.include.pattern}")
    while not tps:
        await asyncio.sleep(PAUSE_SECONDS)
        tps = await _partitions(cluster, flags, create=create)
    if flags.group is not None:
        topics = sorted({topic for topic, _ in tps})
        await read_as_member(reader, flags.group, topics, start, stop_at_end=False)
    else:
        chosen = tps if flags.partition is None else [(flags.topic, flags.partition)]
        await follow(reader, chosen, start)


async def _partitions(cluster: Cluster, flags: Namespace, *, create: bool) -> list[PartitionKey]:
    """Return the partitions of the topics to read, or an empty list if no matching topic exists yet."""
    if flags.include is not None:
        topics = (await cluster.metadata(None)).topics
        topics = [each for each in topics if not each.is_internal and flags.include.fullmatch(each.name)]
    else:
        try:
            topics = [await cluster.topic(flags.topic, create=create)]
        except KafkaError as error:
            if not error.code.retriable:
                raise
            return []
    return sorted((topic.name or "", part.partition_index) for topic in topics for part in topic.partitions)


async def _until_idle(reader: Reader, seconds: float) -> None:
    """Return once no record has been printed for `seconds`. Time spent blocked on stdout does not count."""
    seen, idle = 0, 0.0
    while True:
        await asyncio.sleep(PAUSE_SECONDS)
        idle = idle + PAUSE_SECONDS if reader.records == seen else 0.0
        seen = reader.records
        if idle > seconds:
            return

"""kafka-console-producer sends each line of stdin as a record."""

from __future__ import annotations

import re
import sys
from argparse import Namespace
from collections.abc import Mapping, Sequence
from pathlib import Path

from kbroker.cli.common import Failure
from kbroker.cli.connecting.client_settings import load_properties
from kbroker.cli.kafka_tools.connecting import client_parser, client_properties, run
from kbroker.cli.kafka_tools.flags import Parser, choose, is_true, number, one_of, with_defaults
from kbroker.cli.produce import ACKS, CODECS, chunks_of, random_turn, send_all
from kbroker.cli.records.sources import now_ms, send_records
from kbroker.client.cluster import Cluster
from kbroker.client.errors import BadLine
from kbroker.client.producing.producer import Producer
from kbroker.protocol import compression
from kbroker.protocol.records import Record

READER_DEFAULTS = {
    "parse.key": "false",
    "key.separator": "\t",
    "parse.headers": "false",
    "headers.delimiter": "\t",
    "headers.separator": ",",
    "headers.key.separator": ":",
    "ignore.error": "false",
    "null.marker": None,
}


def main(args: Sequence[str]) -> None:
    flags = _parser().read(args)
    one_of(flags, "--topic")
    properties = client_properties(flags)
    acks = choose("acks", flags.request_required_acks or properties.get("acks", "all"), ACKS)
    codecs = {name: compression.CODECS[name] for name in CODECS}
    codec = choose(
        "compression.type", flags.compression_codec or properties.get("compression.type", "none"), codecs
    )
    reader = LineReader(load_properties(flags.reader_config, "--reader-config") | dict(flags.reader_property))

    async def produce(cluster: Cluster, flags: Namespace) -> None:
        async with Producer(cluster, flags.topic, acks=acks, codec=codec, turn=random_turn()) as producer:
            _prompt()
            chunks = chunks_of((), "raw" if flags.input == "raw" else "lines", producer.wanted_chunk_bytes)
            await send_all(producer, _Source(producer, reader), chunks, lambda _: _prompt())

    run(flags, produce, properties=properties, wait_ms=flags.max_block_ms)


def _parser() -> Parser:
    parser = client_parser(
        "kafka-console-producer", "Send each line of stdin as a record.", config_flags=["--producer.config"]
    )
    parser.flag("--topic", help="the topic to write to")
    parser.pairs("--command-property", "--producer-property", help="set a client property")
    parser.pairs("--reader-property", "--property", help=", ".join(READER_DEFAULTS))
    parser.flag("--reader-config", type=Path, metavar="FILE", help="read the reader properties from a file")
    parser.flag("--request-required-acks", choices=ACKS, help="default: all")
    parser.flag(
        "--compression-codec",
        nargs="?",
        const="gzip",
        choices=CODECS,
        help="the compression codec (gzip if no value is given)",
    )
    parser.flag("--max-block-ms", type=number(0), metavar="MS", help="the maximum time to wait for a broker")
    parser.flag(
        "--input", choices=["lines", "raw"], help="set to raw to send the bytes of each line unchanged"
    )
    parser.ignored(
        "--sync", "--timeout", "--batch-size", "--max-memory-bytes", "--max-partition-memory-bytes"
    )
    parser.ignored("--message-send-max-retries", "--retry-backoff-ms", "--request-timeout-ms")
    parser.ignored("--metadata-expiry-ms", "--socket-buffer-size")
    parser.unsupported(
        "--line-reader",
        cure="Java classes cannot be loaded. Use --reader-property or `kbroker produce TOPIC -i json`",
    )
    return parser


def _prompt() -> None:
    if sys.stdout.isatty() and sys.stdin.isatty():
        print(">", end="", flush=True)


class LineReader:
    """Splits a line into headers, key and value, according to the --reader-property settings."""

    def __init__(self, properties: Mapping[str, str]) -> None:
        options = with_defaults(properties, READER_DEFAULTS)
        self._parse_key = is_true(options["parse.key"])
        self._parse_headers = is_true(options["parse.headers"])
        self._ignore_error = is_true(options["ignore.error"])
        self._marks = {name: value.encode() for name, value in options.items()}
        for name, mark in self._marks.items():
            if not mark and name.endswith((".separator", ".delimiter")):
                raise Failure(
                    f"{name} is empty. Spaces and tabs are stripped in a properties file, so set "
                    "a whitespace separator with --reader-property"
                )
        try:
            self._between_headers = re.compile(self._marks["headers.separator"])
        except re.error as error:
            raise Failure(
                f"headers.separator is not a valid regular expression ({error}). Escape special characters with \\"
            ) from None

    def record(self, line: bytes, number: int, timestamp: int) -> Record:
        """Parse a line into a record. Raises BadLine if a separator is missing, unless `ignore.error` is true."""
        headers = key = None
        if self._parse_headers:
            headers, line = self._split(line, "headers.delimiter", number)
        if self._parse_key:
            key, line = self._split(line, "key.separator", number)
        headers = self._nullable(headers)
        texts = [] if headers is None else self._between_headers.split(headers)
        pairs = tuple(self._header(text, number) for text in texts if text)
        return Record(-1, timestamp, self._nullable(key), self._nullable(line), pairs)

    def _header(self, text: bytes, number: int) -> tuple[str, bytes | None]:
        name, value = self._split(text, "headers.key.separator", number)
        if name is None:
            return text.decode(errors="replace"), None
        return name.decode(errors="replace"), self._nullable(value)

    def _split(self, text: bytes, separator: str, number: int) -> tuple[bytes | None, bytes]:
        before, found, after = text.partition(self._marks[separator])
        if found:
            return before, after
        if self._ignore_error:
            return None, text
        raise BadLine(
            number,
            f"has no {separator} {self._marks[separator].decode()!r}. Add it, or set ignore.error=true",
        )

    def _nullable(self, text: bytes | None) -> bytes | None:
        return None if text == self._marks.get("null.marker") else text


class _Source:
    """Parses lines and sends them as records. As in Kafka's tool, the lines before an invalid line are still sent."""

    notice = ""

    def __init__(self, producer: Producer, reader: LineReader) -> None:
        self._producer, self._reader = producer, reader

    async def send(self, lines: list[bytes], first: int) -> None:
        now, records = now_ms(), []
        try:
            for place, line in enumerate(lines, first):
                records.append((place, self._reader.record(line, place, now), None))
        finally:
            await send_records(self._producer, records)

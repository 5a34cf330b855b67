"""`kbroker produce TOPIC`: records from the lines of stdin."""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli.arguments import topic_argument
from kbroker.cli.common import Failure, Session, remote
from kbroker.cli.output import printable

if TYPE_CHECKING:
    from kbroker.cli.records.sources import Source
    from kbroker.client.producer import Producer

ACKS = {"0": 0, "1": 1, "all": -1, "-1": -1}
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")


def header_pairs(
    ctx: click.Context, param: click.Parameter, values: tuple[str, ...]
) -> tuple[tuple[str, bytes | None], ...]:
    """NAME=VALUE options as headers."""
    found = []
    for value in values:
        name, equals, rest = value.partition("=")
        if not equals:
            raise click.BadParameter(f"{value!r} is not NAME=VALUE", ctx, param)
        found.append((name, os.fsencode(rest)))
    return tuple(found)


class ReadsStdin(click.Command):
    """A verb whose input may be named in its line by mistake: its user is told how it gets there."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Refuse what follows the topic."""
        ctx.allow_extra_args = True
        rest = super().parse_args(ctx, args)
        if ctx.args and not ctx.resilient_parsing:
            raise click.UsageError(from_stdin(ctx.params["topic"], ctx.args), ctx)
        return rest


def from_stdin(topic: str, extra: list[str]) -> str:
    """Return a hint for extra arguments: the command that sends these files, or words, through stdin."""
    import shlex

    words = shlex.join(extra)
    if all(os.path.exists(word) or re.search(r"[./\\]", word) for word in extra):
        cure = (
            f"kbroker produce {topic} < {words}"
            if len(extra) == 1
            else f"cat {words} | kbroker produce {topic}"
        )
    else:
        text = shlex.quote(" ".join(extra))
        cure = f"echo {text} | kbroker produce {topic}, or for a file kbroker produce {topic} < FILE"
    return f"records come from stdin: {cure}"


@click.command(cls=ReadsStdin)
@topic_argument
@click.option(
    "-i",
    "--input",
    "form",
    type=click.Choice(["lines", "json", "raw"]),
    default="lines",
    help="lines: each line is a value; json: each is an object with value, key, headers, partition, timestamp; "
    "raw: as lines, whose bytes stay as they are.",
)
@click.option(
    "-K", "--key-separator", metavar="TEXT", help="What stands between key and value in a line: \\t is a tab."
)
@click.option(
    "-H",
    "--header",
    "headers",
    multiple=True,
    metavar="NAME=VALUE",
    callback=header_pairs,
    help="For each record.",
)
@click.option(
    "-p", "--partition", type=click.IntRange(0), help="To this partition [default: by key, else in turn]."
)
@click.option(
    "--acks", type=click.Choice(list(ACKS)), default="all", show_default=True, help="Whose word counts."
)
@click.option("-z", "--compression", type=click.Choice(CODECS), default="none", show_default=True)
@remote
async def produce(
    session: Session,
    topic: str,
    form: str,
    key_separator: str | None,
    headers: tuple[tuple[str, bytes | None], ...],
    partition: int | None,
    acks: str,
    compression: str,
) -> None:
    """Send each line of stdin as a record.

    \b
    echo hello | kbroker produce greetings
    kbroker produce orders -K : < key-and-value.txt
    kbroker consume orders -e -o json | kbroker produce copy -i json
    """
    from kbroker.cli.progress import Progress
    from kbroker.cli.records.sources import PairSource, ValueSource
    from kbroker.client.batches import encode_headers
    from kbroker.client.producer import Producer
    from kbroker.protocol.compression import CODECS as CODES

    if form == "json" and key_separator is not None:
        raise click.UsageError("--key-separator is for lines; with --input json the key is in the object")
    separator = None if key_separator is None else unescape(key_separator)
    began = time.monotonic()
    async with (
        session.cluster() as cluster,
        Producer(cluster, topic, acks=ACKS[acks], codec=CODES[compression], turn=random_turn()) as producer,
    ):
        source: Source
        if form == "json":
            from kbroker.cli.records.json_lines import JsonSource

            source = JsonSource(producer, headers, partition)
        elif separator is not None:
            source = PairSource(producer, encode_headers(headers), partition, separator)
        else:
            source = ValueSource(producer, encode_headers(headers), partition)
        with Progress("sending", total_bytes=bytes_of_stdin()) as progress:
            read = await send_stdin(
                producer, source, lambda read: progress.show(read, producer.sent), raw=form == "raw"
            )
    if source.notice:
        click.echo(source.notice, err=True)
    summary(session, producer, read, time.monotonic() - began)


async def send_stdin(producer: Producer, source: Source, on_read: Callable[[int], None], *, raw: bool) -> int:
    """Send all lines of stdin and return their size in bytes. `on_read` gets the size so far after each chunk."""
    from kbroker.cli.records.lines import read_lines
    from kbroker.client.errors import ClientError
    from kbroker.errors import KafkaError

    read = 0
    try:
        async for lines, _ in producer.until_failed(read_lines(stdin_fd(), raw=raw)):
            await source.send(lines)
            read += sum(map(len, lines)) + len(lines)
            on_read(read)
        await producer.flush()
    except (ClientError, KafkaError, OSError) as error:
        await producer.settle()
        raise Failure(printable(failure(producer, error))) from None
    return read


def failure(producer: Producer, error: BaseException) -> str:
    """Describe the error that ended producing (of several, the earliest line's) and how many records were sent."""
    from kbroker.cli.fixes import say
    from kbroker.client.producer import TOO_LARGE
    from kbroker.errors import KafkaError

    error = min([error, *producer.failures()], key=lambda each: getattr(each, "line", 0))
    line = getattr(error, "line", None)
    if isinstance(error, OSError):
        words = f"stdin cannot be read: {error.strerror}"
    elif isinstance(error, KafkaError):
        what = "is too large" if error.code in TOO_LARGE else "is refused"
        words = say(error) if line is None else f"line {line} {what}: {say(error)}"
    else:
        words = say(error)
    sent = producer.sent
    records = f"{sent} record{'s' * (sent != 1)}"
    if line is not None and producer.last_line > line:
        return f"{words}; {records} of other lines, to line {producer.last_line}, {_were(sent)} sent"
    return f"{words}; {records} before it {_were(sent)} sent"


def _were(count: int) -> str:
    return "was" if count == 1 else "were"


def random_turn() -> int:
    """Choose at random where records without keys begin: short runs must not all write to one partition."""
    import random

    return random.randrange(1 << 20)


def summary(session: Session, producer: Producer, read: int, seconds: float) -> None:
    """Print how much was sent: as a JSON document, or as a line on stderr if that is a terminal."""
    value: dict[str, Any] = {
        "topic": producer.topic,
        "records": producer.sent,
        "bytes": read,
        "seconds": round(seconds, 3),
    }
    if session.json:
        session.document(value)
    elif sys.stderr.isatty():
        click.echo(f"{producer.sent:,} records, {read / 1e6:,.1f} MB in {seconds:.1f} s", err=True)


def stdin_fd() -> int:
    """Return the file descriptor that lines are read from."""
    return sys.stdin.fileno()


def bytes_of_stdin() -> int | None:
    """Return the size of stdin if it is a regular file; else None."""
    import stat

    status = os.fstat(stdin_fd())
    return status.st_size if stat.S_ISREG(status.st_mode) else None


def unescape(text: str) -> bytes:
    """A separator as it is typed: \\t, \\n, \\0, \\x1f and \\\\ mean what they do in C."""
    names = {b"t": b"\t", b"n": b"\n", b"r": b"\r", b"0": b"\0", b"\\": b"\\"}

    def one(match: re.Match[bytes]) -> bytes:
        word = match[1]
        return bytes([int(word[1:], 16)]) if len(word) == 3 else names.get(word, match[0])

    separator = re.sub(rb"\\(x[0-9a-fA-F]{2}|.)", one, os.fsencode(text))
    if not separator:
        raise click.UsageError("--key-separator is empty: give what stands between key and value")
    return separator

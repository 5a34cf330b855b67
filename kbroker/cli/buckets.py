"""The arguments shared by the subcommands that read a bucket."""

from __future__ import annotations

import time

import click

from kbroker.bucket.opening import open_bucket
from kbroker.bucket.store import Bucket, BucketError
from kbroker.cli.common import Failure
from kbroker.cli.terminal.output import printable
from kbroker.config.bucket_url import parse_bucket_url
from kbroker.text.times import parse_time


def bucket_at(url: str) -> Bucket:
    """Open the bucket at a URL from the command line."""
    try:
        return open_bucket(parse_bucket_url(url))
    except ValueError as error:
        raise click.UsageError(f"invalid bucket URL: {error}") from None
    except BucketError as error:
        raise Failure(printable(str(error))) from None


def time_of(ctx: click.Context, param: click.Parameter, text: str | None) -> int | None:
    """Parse a time option, such as --at, into milliseconds since 1970. Return None if the option is not set."""
    try:
        return None if text is None else parse_time(text, time.time_ns() // 1_000_000)
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param) from None


url_argument = click.argument("bucket", metavar="URL", callback=lambda ctx, param, url: bucket_at(url))

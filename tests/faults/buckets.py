"""Commands and waits for the tests of brokers that back up to a store."""

import os
import subprocess
import sys
import time

from kbroker.bucket.opening import open_bucket
from kbroker.bucket.restore import points
from kbroker.bucket.store import BucketRefused
from kbroker.config.bucket_url import parse_bucket_url
from kbroker.protocol.messages.own import CreateRestorePointRequest
from tests.faults.clusters import WAIT_SECONDS, ask, eventually


def bucket_of(url):
    return open_bucket(parse_bucket_url(url))


def kbroker(*words, code=0, **variables):
    command = [sys.executable, "-P", "-m", "kbroker", *map(str, words)]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=WAIT_SECONDS, env=os.environ | variables
    )
    assert code == done.returncode, done.stdout + done.stderr
    return done.stdout + done.stderr


def back_up_now(cluster, limit_s=WAIT_SECONDS):
    """Repeat the request of `kbroker backup now` until it succeeds."""
    eventually(
        lambda: ask(cluster[cluster.controller()], CreateRestorePointRequest(timeout_ms=5000), 0),
        "a whole point that borrows nothing",
        such_that=lambda response: not response.error_code,
        limit_s=limit_s,
        pause_s=1,
    )


def wait_for_point(url):
    """Wait until a whole point holds all that is committed now."""
    now_ms, bucket = time.time() * 1000, bucket_of(url)

    def is_there():
        try:
            return points.choose(bucket, None).summary.time_ms > now_ms
        except BucketRefused:
            return False

    eventually(is_there, "a new whole point")

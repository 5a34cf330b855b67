"""A real S3 server on loopback: SeaweedFS from conda-forge."""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

from kbroker.bucket.opening import open_bucket
from kbroker.bucket.store import BucketError
from kbroker.config.bucket_url import parse_bucket_url
from tests.support import clients
from tests.support.no_cloud import SECRET
from tests.support.peers import free_ports
from tools import conda

BUCKET = "kbroker"
KEYS = {"AWS_ACCESS_KEY_ID": "dummy-id", "AWS_SECRET_ACCESS_KEY": SECRET}
START_SECONDS_MAX = 90


class S3Server(NamedTuple):
    pid: int
    environment: dict[str, str]  # the variables that lead a client to it


@contextmanager
def s3_server(folder: Path, *, is_idle: bool = False) -> Iterator[S3Server]:
    """Run the server with the empty bucket BUCKET. `is_idle`: it gets only the CPU time that others leave."""
    is_there = (conda.folder_of(conda.SEAWEEDFS) / "weed").exists()
    clients.require(
        "micromamba", "see CONTRIBUTING.md", found=is_there or any(map(shutil.which, conda.INSTALLERS))
    )
    ports = dict(
        zip(("master", "volume", "filer", "s3"), zip(*[iter(free_ports(8))] * 2, strict=True), strict=True)
    )
    command = [
        *(("chrt", "--idle", "0") if is_idle else ()),
        conda.install(conda.SEAWEEDFS) / "weed",
        "server",
        "-dir=.",
        "-ip=127.0.0.1",
        "-ip.bind=127.0.0.1",
    ]
    command += [
        "-s3",
        "-s3.port.iceberg=0",
        "-master.telemetry=false",
        "-master.peers=none",
        "-master.volumeSizeLimitMB=1024",
    ]
    command += ["-volume.max=20", "-volume.preStopSeconds=0", "-volume.minFreeSpace=0"]
    for part, (port, grpc_port) in ports.items():
        command += [f"-{part}.port={port}", f"-{part}.port.grpc={grpc_port}"]
    environment = KEYS | {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{ports['s3'][0]}", "AWS_REGION": "us-east-1"}
    log = folder / "weed.log"
    with (
        log.open("wb") as out,
        subprocess.Popen(command, cwd=folder, env=KEYS, stdout=out, stderr=out) as server,
    ):
        try:
            deadline = time.monotonic() + START_SECONDS_MAX
            while not _has_bucket(ports["filer"][0], environment):
                assert server.poll() is None, log.read_text()[-2000:]
                assert time.monotonic() < deadline, log.read_text()[-2000:]
                time.sleep(0.2)
            yield S3Server(server.pid, environment)
        finally:
            server.kill()


def _has_bucket(filer_port: int, environment: dict[str, str]) -> bool:
    """Make the bucket, which is a folder of the filer, and tell whether S3 takes an object for it."""
    try:
        with closing(HTTPConnection("127.0.0.1", filer_port, timeout=10)) as filer:
            filer.request("POST", f"/buckets/{BUCKET}/")
            filer.getresponse().read()
        bucket = open_bucket(parse_bucket_url(f"s3://{BUCKET}"), environment)
        for name in ("first", "second"):  # an early write waits some seconds for the bucket's volumes
            bucket.put(name, b"yes")
    except (OSError, BucketError):
        return False
    return True

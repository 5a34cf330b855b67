"""One process for each client, which runs a job for each line of its input. Knows no broker but by its address.

A line has words of the form name=value. Client options have the prefix `producer.` or `consumer.`. A driver repeats the
step of the job's load until it has `records` or `seconds` are over, and prints "counted-records seconds sent-records".

| load | step |
|---|---|
| produce | send a burst of records to the partitions in turn, and wait for their acknowledgements |
| transact | produce, in a transaction |
| connect | produce, with a new producer |
| echo | produce, and read those records |
| follow | produce, while a consumer reads in another thread |
| commit | read one record, and commit its offset |
| consume | poll, in one thread for each group |

The first step connects, and does not count. Only `consume` counts from the creation of its consumers, which read ahead.
"""

from __future__ import annotations

import select
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from bench.brokers import ROOT
from bench.common import franz_program
from bench.profiles.table import FRANZ, JAVA, Client, Profile
from tools import kafka

# Time beyond its `seconds` after which a job has failed.
OVERTIME_S_MAX = 60


class Outcome(NamedTuple):
    """The result of one job."""

    records: int  # within `seconds`
    seconds: float
    sent: int  # including the first step


class Driver:
    """A client's process. Starts with the first job, and again after a job has failed."""

    def __init__(self, client: Client) -> None:
        self.name = client.name
        self._command = _command(client)
        self._process: subprocess.Popen[str] | None = None
        self._jobs = 0

    def run(
        self, profile: Profile, *, port: int, offsets: list[int], records: int, seconds: float
    ) -> Outcome:
        """Run one job against a broker on loopback. RuntimeError if the client fails or does not end."""
        self._jobs += 1
        job = {
            "id": f"{self.name}-{self._jobs}",  # of its groups and its transactions
            "broker": f"127.0.0.1:{port}",
            "topic": profile.name,
            "offsets": ",".join(map(str, offsets)),  # of each partition, for a consumer without a group
            "records": records,
            "seconds": seconds,
            **_words_of(profile),
        }
        if self._process is None:
            self._process = subprocess.Popen(
                self._command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
            )
        print(*(f"{name}={value}" for name, value in job.items()), file=self._process.stdin, flush=True)
        ready, _, _ = select.select([self._process.stdout], [], [], seconds + OVERTIME_S_MAX)
        line = ready[0].readline() if ready else f"no result within {seconds + OVERTIME_S_MAX:.0f} s"
        try:
            counted, took, sent = line.split()
            return Outcome(int(counted), float(took), int(sent))
        except ValueError:
            self.close()
            raise RuntimeError(f"{self.name} failed: {line.strip() or 'its error is above'}") from None

    def close(self) -> None:
        """End the process."""
        if self._process is not None:
            with self._process as process:
                process.kill()
            self._process = None


def _words_of(profile: Profile) -> Mapping[str, object]:
    # The clients' defaults differ here. These are Java's.
    producer = {"acks": -1, "compression.type": "none"}
    if "acks" in profile.producer:
        producer["enable.idempotence"] = "false"
    return {
        **{name: getattr(profile, name) for name in ("load", "value_bytes", "burst", "groups")},
        **{f"producer.{name}": value for name, value in {**producer, **profile.producer}.items()},
        **{f"consumer.{name}": value for name, value in profile.consumer.items()},
    }


def _command(client: Client) -> list[str]:
    if client == JAVA:
        kafka.install()
        return kafka.java(str(Path(__file__).with_name("Profiles.java")), heap="1g")
    if client == FRANZ:
        return [franz_program("profiles")]
    return [sys.executable, "-m", "bench.profiles.python_driver", client.name]

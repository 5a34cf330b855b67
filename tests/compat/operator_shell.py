"""`Operator`: types the commands of a move from Apache Kafka into a shell."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

from tests.compat.application import WAIT_S, Application
from tests.support.acls import PASSWORD

SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"
PROGRAMS = {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}


class Operator:
    """A shell in the folder of the move, and the programs that were started from it."""

    def __init__(self, folder, running):
        self.folder, self.running = folder, running

    def attempt(self, lines):
        shell = ["sh", "-ec", lines]
        options = {"capture_output": True, "text": True, "timeout": WAIT_S}
        return subprocess.run(shell, cwd=self.folder, env=os.environ | PROGRAMS, **options)

    def run(self, lines):
        done = self.attempt(lines)
        assert 0 == done.returncode, done.stdout + done.stderr
        return done.stdout

    def start_brokers(self, **commands):
        brokers = []
        for name, line in commands.items():
            brokers.append(Application(name, ["sh", "-c", f"exec {line}"], self.folder, env=PROGRAMS))
            self.running.callback(brokers[-1].kill)
        for broker in brokers:
            broker.until("it serves", lambda log=broker.log: " serving on " in log.read_text(), True)

    def consume(self, side, user, options=""):
        login = f"--command-config {side}.properties --sasl-user {user}"
        return self.attempt(
            f"KBROKER_PASSWORD={PASSWORD} kbroker consume orders --stop-at-end {options} {login}"
        )

    def export(self, side):
        return json.loads(self.run(f"kbroker export --command-config {side}.properties"))

"""The commands of docs/tutorial.md, run as they stand there on free ports, print what the page shows."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import urllib.request
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.shown_commands import as_pattern, commands_in
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

PAGE = (Path(__file__).parents[1] / "docs/tutorial.md").read_text()
SERVERS = "localhost:9092,localhost:9093,localhost:9094"
ACTIVATE = ". .venv/bin/activate"
LIMIT_S = 60


def steps(heading):
    """Return the commands below a heading, each with the lines that the page shows as its output."""
    section = PAGE.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return commands_in(section)


class Reader:
    """A reader's two terminals, in a folder whose .venv is the environment of the tests."""

    def __init__(self, folder):
        (folder / ".venv/bin").mkdir(parents=True)
        (folder / ".venv/bin/activate").write_text(f'PATH="{Path(sys.executable).parent}:$PATH"\n')
        self.folder, self.log, self.dev, self.session = folder, folder / "first-terminal", None, []
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("KBROKER_")}
        self.environment = inherited | {"TMPDIR": str(folder)}

    def start(self, command):
        """Type a command into the first terminal. Return its output up to the registry's address."""
        with self.log.open("wb") as log:
            self.dev = subprocess.Popen(
                ["sh", "-c", f"{ACTIVATE}; exec {command}"],
                cwd=self.folder,
                env=self.environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

        def output():
            assert self.dev.poll() is None, self.log.read_text()
            return self.log.read_text()

        return eventually(output, such_that=re.compile(r"schema registry.*\n").search, limit_s=LIMIT_S)

    def type(self, command):
        """Type a command into the second terminal, after those of `session`. Return its output."""
        done = subprocess.run(
            ["sh", "-ec", "\n".join([*self.session, command])],
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
        )
        assert 0 == done.returncode, f"{command}\n{done.stderr}\n{self.log.read_text()}"
        return done.stdout

    def follow(self, heading, pid="PID"):
        """Type the commands of a section. Return the output of the last one, and what the page shows of it."""
        *first, (last, shown_last) = steps(heading)
        for command, shown in first:
            assert shown == self.type(command.replace("PID", pid))
        return self.type(last), shown_last


@pytest.fixture
def reader(tmp_path):
    reader = Reader(tmp_path)
    yield reader
    if reader.dev is not None:
        with suppress(ProcessLookupError):
            os.killpg(reader.dev.pid, signal.SIGKILL)
        reader.dev.wait(LIMIT_S)


def leader_in(described, shown):
    """Return the leader of the one partition, whose offsets must be those that the page shows."""
    _, leader, replicas, _, *offsets = described.split()[:6]
    assert (["0", "1", "2"], shown.split()[-2:]) == (sorted(replicas.split(",")), offsets)
    return leader


def test_the_tutorial_leads_to_a_killed_leader_and_all_records(reader):
    (dev, shown), *settings = steps("Start three brokers")
    started = reader.start(f"{dev} --port 0")
    (servers,) = re.findall(r"serving on (\S+),", started)
    (link,) = re.findall(r"console at (\S+)", started)
    for line in shown.splitlines():
        assert re.search(re.sub(r"\d{4}", r"\\d+", as_pattern(line)), started), line
    reader.session = [command.replace(SERVERS, servers) for command, _ in settings]
    assert f"{servers}\n" == reader.type("printenv KBROKER_BOOTSTRAP")  # never the default address

    leader = leader_in(*reader.follow("Write records"))
    (pid,) = re.findall(rf"broker {leader} serves, pid (\d+)", started)
    successor = leader_in(*reader.follow("Kill the leader", pid))
    records, shown = reader.follow("Read all records")

    assert successor in {"0", "1", "2"} - {leader}
    assert [str(number) for number in range(1, 2001)] == records.splitlines()
    assert re.fullmatch(as_pattern(shown), records, re.DOTALL)

    browser = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor()
    )
    with browser.open(link, timeout=LIMIT_S) as overview:
        assert b'href="/topics"' in overview.read()
    with browser.open(f"{link.partition('?')[0]}topics/orders", timeout=LIMIT_S) as topic:
        assert b">2000<" in topic.read()

    reader.dev.send_signal(signal.SIGINT)

    assert 0 == reader.dev.wait(LIMIT_S)
    assert [] == list(reader.folder.glob("kbroker-dev-*"))

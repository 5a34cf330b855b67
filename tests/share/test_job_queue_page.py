"""The steps of docs/job-queue.md, run as they stand there."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from kbroker.testing import Broker
from tests.support.waiting import LIMIT_S, eventually
from tests.test_docs import ROOT, assert_one_test_passes, blocks

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs/job-queue.md").read_text()
[WORKER] = blocks(PAGE, "Write the worker", "python")
ENVIRONMENT = {
    name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "KBROKER_"))
}


def commands_of(heading):
    return re.findall(r"^\$ (.*)$", "".join(blocks(PAGE, heading, "console")), re.MULTILINE)


@pytest.mark.parametrize("pause_ms", [10, pytest.param(1000, marks=pytest.mark.long)])
def test_a_job_fails_gets_its_letter_and_is_done_after_it_is_sent_again(tmp_path, pause_ms):
    with Broker() as broker:
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        environment = ENVIRONMENT | {"KBROKER_BOOTSTRAP": broker.bootstrap_servers, "PATH": path}

        def run(commands):
            script = "\n".join(commands).replace("backoff.ms=1000", f"backoff.ms={pause_ms}")
            done = subprocess.run(
                ["sh", "-ec", script],
                cwd=tmp_path,
                env=environment,
                capture_output=True,
                text=True,
                timeout=LIMIT_S,
            )
            assert 0 == done.returncode, done.stderr
            return done.stdout

        run(commands_of("Create the queue"))
        (tmp_path / "worker.py").write_text(WORKER.replace("localhost:9092", broker.bootstrap_servers))
        worker = subprocess.Popen([sys.executable, "worker.py"], cwd=tmp_path)
        try:
            produce, *watch = commands_of("Watch a job fail")
            run([produce])
            eventually(lambda: broker.committed_offsets("workers"), "the worker has joined")
            letter = json.loads(run(watch).splitlines()[-1])
            assert "5" == dict(letter["headers"])["__dlq.errors.delivery.count"]

            mend, *resend = commands_of("Send dead letters again")
            run([mend, *resend])
            eventually((tmp_path / "outbox/1.txt").read_text, equals="hello", despite=FileNotFoundError)
            run(resend)
            assert 2 == len(broker.records("jobs"))

            broker.produce("jobs", "no JSON", None)
            assert [b"no JSON", None] == [
                each.value for each in broker.wait_for_records("dlq.jobs", 3, timeout=LIMIT_S)[1:]
            ]
        finally:
            worker.kill()
            worker.wait(LIMIT_S)


def test_the_test_of_the_page_passes_beside_its_worker(tmp_path):
    (tmp_path / "worker.py").write_text(WORKER)
    (tmp_path / "test_worker.py").write_text(*blocks(PAGE, "Test it", "python"))

    assert_one_test_passes(tmp_path / "test_worker.py", ENVIRONMENT, 2 * LIMIT_S)

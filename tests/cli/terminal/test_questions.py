"""Every irreversible command follows one rule for questions. `test_prompt.py` has real shells."""

import shlex
from contextlib import ExitStack, closing
from unittest.mock import AsyncMock

import pytest

from kbroker.cli import common
from kbroker.cli.terminal import questions
from kbroker.cli.terminal.questions import Caller
from kbroker.client.admin import survey
from kbroker.protocol.messages.own import TopicLoss
from kbroker.testing import Broker, SchemaRegistry
from tests.support import mirrors
from tests.support.acls import AUTHORIZER
from tests.support.failed_jobs import FailedJobs
from tests.support.transactions import leave_hanging

pytestmark = pytest.mark.slow

COMMIT = "group reset-offsets NAME --topic NAME --to 0 --execute"
RETENTION = "config get topic NAME retention.ms"
# For each command: the commands that prepare it, and last the one that shows its effect. Without any, its result does.
COMMANDS = {
    "topic delete NAME": ["topic list"],
    "topic delete-records NAME --before end": ["topic describe NAME"],
    "topic alter NAME -c retention.ms=1h": [RETENTION],
    "config set topic NAME retention.ms=1h": [RETENTION],
    "import shorter.yaml --alter-existing": [RETENTION],
    "apply wider.yaml": ["topic describe NAME"],
    "group delete NAME": [COMMIT, "group describe NAME"],
    "group delete-offsets NAME --topic NAME": [COMMIT, "group describe NAME"],
    "user delete NAME": ["user create NAME --password-file text.avsc", "user list"],
    "acl remove NAME --topic NAME": ["acl allow NAME write --topic NAME", "acl list"],
    "quota remove --user NAME": ["quota set --user NAME producer_byte_rate=1MB", "quota list"],
    "schema delete NAME": ["schema register NAME text.avsc", "schema list"],
    "mirror promote --force --topic NAME-copy": ["config get topic NAME-copy"],
    "profile delete NAME": ["profile create NAME -b localhost:1", "profile list"],
    "topic alter NAME --partitions 4": ["topic describe NAME"],
    "import wider.yaml --alter-existing": ["topic describe NAME"],
    "transaction abort --topic NAME -p 0 --start-offset 1": [],
    "transaction abort NAME": [],
    "group resend NAME-jobs --execute": ["topic describe NAME-jobs"],
    "certs revoke NAME": ["certs authority", "certs client NAME", "certs show"],
    "schema id-floor 1000": [],
    "cluster accept-loss NAME": [],
    "cluster elect-leaders NAME --unclean": [],
}


@pytest.fixture(scope="module")
def broker():
    with Broker(AUTHORIZER | {"super.users": "User:ANONYMOUS"}) as running:
        yield running


@pytest.fixture(scope="module")
def registry(broker):
    with SchemaRegistry(broker) as running:
        yield running


@pytest.fixture(params=COMMANDS)
def command(request, broker, registry, topic, tmp_path, monkeypatch):
    """A command, with the records and files that it needs."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("KBROKER_SCHEMA_REGISTRY", registry.url)
    (tmp_path / "text.avsc").write_text('"string"')
    (tmp_path / "wider.yaml").write_text(f"topics: [{{name: {topic}, partitions: 4}}]")
    (tmp_path / "shorter.yaml").write_text(f"topics: [{{name: {topic}, configs: {{retention.ms: 1h}}}}]")
    broker.produce(topic, "a", partition=1)
    with ExitStack() as stack:
        if "mirror" in request.param:
            with Broker() as source:
                source.produce(f"{topic}-copy", "a")
                mirrors.run(
                    broker,
                    "mirror",
                    "follow",
                    "--once",
                    "--from",
                    source.bootstrap_servers,
                    "--topic",
                    f"{topic}-copy",
                )
        if "abort NAME" in request.param:
            producer = mirrors.transactional(broker, topic)
            mirrors.begin(producer, (topic, "open"))
        if "abort --topic" in request.param:
            leave_hanging(broker, topic, producer_id=4242)
        if "accept-loss" in request.param:  # a real loss needs a cluster, as in cluster/test_status.py
            monkeypatch.setattr(survey, "lost_partitions", AsyncMock(return_value=[TopicLoss(topic=topic)]))
        if "resend" in request.param:
            stack.enter_context(closing(FailedJobs(broker, f"{topic}-jobs"))).fail(b"a")
        yield request.param


@pytest.mark.parametrize(
    "consent",
    [
        pytest.param("answer", marks=pytest.mark.long),
        "--yes",
        "script",
        "script on a terminal",
        pytest.param("script with terminal input", marks=pytest.mark.long),
    ],
)
def test_a_command_needs_a_yes_unless_a_script_runs_it_off_a_terminal(
    cli, command, topic, monkeypatch, consent
):
    def run(line, caller=Caller.SCRIPT, *, agrees=False, code=None):
        monkeypatch.setattr(questions, "find_caller", lambda: caller)
        monkeypatch.setattr(common, "agrees", lambda question: asked.append(question) or agrees)
        return cli(*shlex.split(line.replace("NAME", topic)), code=code)

    def has_changed(done):
        return run(COMMANDS[command][-1]).out != outputs[-1] if outputs else bool(done.out)

    asked = []
    outputs = [run(line, code=0).out for line in COMMANDS[command]]

    piped = run(command, Caller.TYPED_WITH_PIPE, code=1)
    assert (False, True, []) == (has_changed(piped), "--yes" in piped.err, asked)
    assert (False, 1) == (has_changed(run(command, Caller.TYPED, code=1)), len(asked))

    caller, flag, asks = {
        "answer": (Caller.TYPED, "", True),
        "--yes": (Caller.TYPED_WITH_PIPE, "--yes", False),
        "script": (Caller.SCRIPT, "", False),
        "script on a terminal": (Caller.SCRIPT_ON_TERMINAL, "", True),
        "script with terminal input": (Caller.SCRIPT_WITH_TERMINAL_INPUT, "", False),
    }[consent]
    done = run(f"{command} {flag}", caller, agrees=True, code=0)
    assert (True, 1 + asks, bool(flag)) == (has_changed(done), len(asked), "confirmed by --yes" in done.err)

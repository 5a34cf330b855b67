"""`kbroker apply` with a pipe on a terminal: typed at a shell's prompt, and in a script."""

import fcntl
import os
import shlex
import subprocess
import sys
import termios

import pytest

pytestmark = pytest.mark.slow

LIMIT_S = 60
PROMPT, SCRIPT = ("bash", "--norc", "-i"), ("bash",)


@pytest.fixture
def piped(environment, tmp_path):
    """Let a shell on a terminal apply a file with a pipe. Return the output, which ends with the exit status."""

    def run(shell, text, *options):
        (tmp_path / "kafka.yaml").write_text(text)
        command = shlex.join([sys.executable, "-P", "-m", "kbroker", "apply", "kafka.yaml", *options])
        ours, its = os.openpty()
        with open(ours, "rb"), open(its, "rb"):
            subprocess.run(
                [*shell, "-c", f"{command} 2>&1 | cat > shown; echo $PIPESTATUS >> shown"],
                stdin=its,
                stdout=its,
                stderr=its,
                cwd=tmp_path,
                env=environment | {"HISTFILE": os.devnull},
                start_new_session=True,
                preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
                timeout=LIMIT_S,
            )
        return (tmp_path / "shown").read_text()

    return run


@pytest.mark.parametrize("then", [(SCRIPT,), (PROMPT, "--yes")], ids=["script", "yes"])
def test_a_typed_command_that_cannot_ask_adds_no_partitions(piped, cli, topic, then):
    file = f"topics: [{{name: {topic}, partitions: 4}}]"

    shown = piped(PROMPT, file)

    assert ("partitions=4" in shown, "needs --yes" in shown, shown.split()[-1]) == (True, True, "1")
    assert 3 == len(cli("topic", "describe", topic).rows)
    assert "0" == piped(then[0], file, *then[1:]).split()[-1]
    assert 4 == len(cli("topic", "describe", topic).rows)


def test_only_a_plan_that_is_hard_to_undo_needs_the_flag_at_a_prompt(
    cli, broker, topic, tmp_path, monkeypatch
):
    monkeypatch.setattr("kbroker.cli.prompt.is_typed_at_prompt", lambda: True)

    def typed(configs, *words, code):
        (tmp_path / "f").write_text(f"prefixes: {topic}.\ntopics: [{{name: {topic}.a, configs: {configs}}}]")
        return cli(*words, tmp_path / "f", code=code).err

    typed("{segment.ms: 1h}", "apply", code=0)
    broker.produce(f"{topic}.a", "a")

    assert "needs --yes" in typed("{}", "apply", "--prune", code=1)
    assert "needs --yes" in typed("{retention.ms: 1h}", "apply", "--allow-delete", code=1)
    assert "give --yes" in typed("{retention.ms: 1h}", "import", "--alter-existing", code=1)

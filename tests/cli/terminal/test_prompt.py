"""Commands with a pipe on a terminal: typed at a shell's prompt, in a script, and in unattended jobs."""

import fcntl
import os
import shlex
import shutil
import subprocess
import sys
import termios

import pytest

pytestmark = pytest.mark.slow

LIMIT_S = 60
PROMPT, SCRIPT = ("bash", "--norc", "-i"), ("bash",)
KBROKER = shlex.join([sys.executable, "-P", "-m", "kbroker"])


@pytest.fixture
def in_shell(environment, tmp_path):
    """Run a command line in a shell on a terminal. Return the text that it writes to the file `shown`."""

    def run(shell, line, ci="", typed=b""):
        ours, its = os.openpty()
        with open(ours, "rb"), open(its, "rb"):
            os.write(ours, typed)
            subprocess.run(
                [*shell, "-c", line],
                stdin=its,
                stdout=its,
                stderr=its,
                cwd=tmp_path,
                env=environment | {"HISTFILE": os.devnull, "CI": ci},
                start_new_session=True,
                preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
                timeout=LIMIT_S,
            )
        return (tmp_path / "shown").read_text()

    return run


@pytest.fixture
def piped(in_shell, tmp_path):
    """Let a shell on a terminal apply a file with a pipe. Return the output, which ends with the exit status."""

    def run(shell, text, *options):
        (tmp_path / "kafka.yaml").write_text(text)
        command = f"{KBROKER} apply kafka.yaml {shlex.join(options)}"
        return in_shell(shell, f"{command} 2>&1 | cat > shown; echo $PIPESTATUS >> shown")

    return run


@pytest.mark.parametrize(
    ("parent", "ci", "pipe", "is_deleted"),
    [
        ("bash", "true", "", True),
        ("tini", "", "", True),
        ("docker-init", "", "", True),
        ("bash", "false", "", False),
        ("bash", "", "echo n |", False),
        ("bash", "true", "echo n |", False),
    ],
)
def test_an_unattended_job_proceeds_but_a_piped_answer_is_refused(
    in_shell, broker, topic, tmp_path, parent, ci, pipe, is_deleted
):
    if parent != "bash" and sys.platform != "linux":
        pytest.skip("the init process of a container exists only on Linux")
    (tmp_path / parent).symlink_to(shutil.which("bash"))
    line = f"{pipe} {KBROKER} topic delete {topic} > shown 2>&1; echo $? >> shown"

    shown = in_shell((tmp_path / parent, *PROMPT[1:]), line, ci)

    assert (("0", False) if is_deleted else ("1", True)) == (shown.split()[-1], "Pass --yes" in shown)
    assert is_deleted == (topic not in broker.topics())


@pytest.mark.parametrize(("ci", "partitions"), [("", 3), ("true", 4)], ids=["wrapper", "unattended"])
def test_a_script_on_a_terminal_is_asked_unless_it_is_unattended(in_shell, cli, topic, ci, partitions):
    line = f"{KBROKER} topic alter {topic} --partitions 4 2> shown; true"

    shown = in_shell(SCRIPT, line, ci, typed=b"n\n")

    assert (partitions, not ci) == (len(cli("topic", "describe", topic).rows), "[y/N]" in shown)


@pytest.mark.parametrize("then", [(SCRIPT,), (PROMPT, "--yes")], ids=["script", "yes"])
def test_a_typed_command_that_cannot_ask_adds_no_partitions(piped, cli, topic, then):
    file = f"topics: [{{name: {topic}, partitions: 4}}]"

    shown = piped(PROMPT, file)

    assert ("partitions=4" in shown, "needs --yes" in shown, shown.split()[-1]) == (True, True, "1")
    assert 3 == len(cli("topic", "describe", topic).rows)
    assert "0" == piped(then[0], file, *then[1:]).split()[-1]
    assert 4 == len(cli("topic", "describe", topic).rows)


def test_every_change_of_a_plan_needs_the_flag_in_a_typed_pipe(cli, broker, topic, tmp_path, monkeypatch):
    monkeypatch.setattr("kbroker.cli.terminal.prompt.is_typed_at_prompt", lambda: True)

    def typed(configs, *words, code):
        (tmp_path / "f").write_text(f"prefixes: {topic}.\ntopics: [{{name: {topic}.a, configs: {configs}}}]")
        return cli(*words, tmp_path / "f", code=code).err

    assert "needs --yes" in typed("{segment.ms: 1h}", "apply", code=1)
    typed("{segment.ms: 1h}", "apply", "--dry-run", code=0)
    assert f"{topic}.a" not in broker.topics()
    typed("{segment.ms: 1h}", "apply", "--yes", code=0)
    assert "matches the file" in typed("{segment.ms: 1h}", "apply", code=0)
    broker.produce(f"{topic}.a", "a")

    assert "needs --yes" in typed("{}", "apply", "--prune", code=1)
    assert "needs --yes" in typed("{retention.ms: 1h}", "apply", "--allow-delete", code=1)
    assert "Pass --yes" in typed("{retention.ms: 1h}", "import", "--alter-existing", code=1)

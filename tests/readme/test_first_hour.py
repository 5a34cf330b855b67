"""README, the tutorial and the page of the fixtures work in the order in which they link to each other."""

import re
import signal
import sys
import urllib.request
from contextlib import contextmanager

import pytest

from tests.support.clients import require
from tests.support.peers import ROOT
from tests.support.shown_commands import as_pattern, commands_in
from tests.support.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.timeout(800)

README, TUTORIAL, FIXTURES = (
    (ROOT / page).read_text() for page in ("README.md", "docs/tutorial.md", "docs/testing.md")
)
NUMBERS = [str(number) for number in range(1, 2001)]
FAILOVER = "Try a failover over TLS"


def test_a_reader_follows_the_three_pages_with_one_environment(reader):
    require("kcat", "apt-get install kcat")
    follow_the_readme(reader)
    follow_the_failover_of_the_readme(reader)
    # Another python3 that made it anew would leave the program of one Python with the library of the other.
    made = (settings := reader.folder / ".venv/pyvenv.cfg").stat().st_mtime_ns
    if python := reader.environment.get("PYTHON"):
        assert (reader.folder / ".venv/bin/python").samefile(python)

    follow_the_tutorial(reader)

    assert made == settings.stat().st_mtime_ns
    assert "Editable project location" in reader.paste("pip show kbroker")  # `make run` still runs the clone
    install_in_a_project(reader, "pip install")
    assert "kbroker @ git+file://" in reader.paste("pip freeze")
    reader.paste("pytest -q", "...4 passed...")


@pytest.mark.long
def test_the_tutorial_works_in_a_fresh_clone(reader):
    follow_the_tutorial(reader)


@pytest.mark.long
def test_uv_installs_the_fixtures_from_a_git_url(reader):
    reader.paste(f"{sys.executable} -m venv ../uv && ../uv/bin/pip install uv")
    reader.paste(
        f"export PATH=$PATH:{reader.home}/uv/bin UV_PYTHON={sys.executable} UV_PYTHON_DOWNLOADS=never"
    )
    reader.paste("uv init --bare ../project")

    install_in_a_project(reader, "uv add")

    reader.paste("uv run pytest -q", "...4 passed...")


def test_the_example_is_the_test_that_the_readme_shows():
    assert f"```python\n{(ROOT / 'examples/test_orders.py').read_text()}```" in README


def test_the_example_is_the_program_that_the_tutorial_shows():
    assert f"```python\n{(ROOT / 'examples/read_orders.py').read_text()}```" in TUTORIAL


def follow_the_readme(reader):
    (run, serving), *others = [each for each in commands_in(README) if each not in steps(FAILOVER, README)]
    with reader.running(run, "ready in") as (_, started):
        found = re.search(
            as_pattern(serving.replace("/home/you", "...").strip()).replace("9092", r"(\d+)"), started
        )
        assert found, started
        reader.environment["KBROKER_BOOTSTRAP"] = f"localhost:{found[1]}"

        for command, shown in others:
            if command.startswith(
                "make test"
            ):  # CI runs it. Here it would install what the example's reader may lack
                reader.paste(command.replace("make", "make --dry-run", 1))
            elif not command.startswith("docker"):  # tests/image builds and runs the image
                reader.paste(command.replace("localhost:9092", "$KBROKER_BOOTSTRAP"), shown)
    del reader.environment["KBROKER_BOOTSTRAP"]


def follow_the_failover_of_the_readme(reader):
    dev, write, (describe, shown), (kill, _), write_more, read = steps(FAILOVER, README)
    with running_cluster(reader, *dev) as started:
        reader.paste(*write)
        (leader,) = re.findall(
            r"leader (\d)", reader.paste(describe, shown.replace("leader 0", "leader ..."))
        )
        reader.paste(kill.replace("PID", pid_of(leader, started)))
        reader.paste(*write_more)
        assert NUMBERS == reader.paste(*read).splitlines()


def follow_the_tutorial(reader):
    for command, _ in steps("Install"):
        reader.paste(command)
    dev, activate = steps("Start three brokers")
    with running_cluster(reader, *dev) as started:
        reader.session = []  # the second terminal is a new one
        reader.paste(*activate)

        (save,) = steps("Save a profile")
        reader.paste(save[0])
        write_records(reader)
        consume_in_a_group(reader)
        kill_every_broker(reader, started)
        (read,) = steps("Connect from Python")
        assert NUMBERS[:1000] == reader.paste(*read).splitlines()
        add_a_read_only_user(reader)
        open_the_console(*re.findall(r"console at (\S+)", started))
    for command, _ in steps("Clean up"):
        reader.paste(command)
    assert [] == list(reader.home.glob(".config/kbroker/profiles/*.properties"))
    assert not (reader.folder / "demo").exists()


@contextmanager
def running_cluster(reader, command, shown):
    """Run `kbroker dev` on free ports in the first terminal, yield its output, and stop it with Ctrl-C."""
    with reader.running(f"{command} --port 0", "topic describe") as (cluster, started):
        for line in shown.splitlines():
            assert re.search(re.sub(r"\d{4}", r"\\d+", as_pattern(line)), started), line
        yield started
        cluster.send_signal(signal.SIGINT)
        assert 0 == cluster.wait(LIMIT_S)


def pid_of(broker, output):
    (pid,) = re.findall(rf"broker {broker} serves, pid (\d+)", output)
    return pid


def steps(heading, page=TUTORIAL):
    """Return a page's commands below a heading, each with the lines that it shows as its output."""
    return commands_in(page.partition(f"\n## {heading}\n")[2].partition("\n## ")[0])


def write_records(reader):
    *first, (describe, table) = steps("Write records")
    for command, shown in first:
        reader.paste(command, shown)
    _, _, replicas, _, *offsets = reader.paste(describe).split()[:6]
    assert (["0", "1", "2"], table.split()[-2:]) == (sorted(replicas.split(",")), offsets)


def consume_in_a_group(reader):
    consume, (list_groups, table) = steps("Consume in a group")
    assert NUMBERS[:600] == reader.paste(*consume).splitlines()
    row = table.splitlines()[-1].split()
    assert row == reader.paste(list_groups).split()[: len(row)]


def kill_every_broker(reader, started):
    (kill, _), resume = steps("Kill every broker")
    reader.paste(re.sub(r"PID(\d)", lambda found: pid_of(found[1], started), kill))
    eventually(reader.log.read_text, such_that=lambda output: output.count("serves, pid") == 6)
    assert NUMBERS[600:1000] == reader.paste(*resume).splitlines()


def add_a_read_only_user(reader):
    (create, _), (allow, _), read, (write, _) = steps("Add a read-only user")
    reader.paste(f"echo a-password-of-ann | {create}")
    reader.paste(allow)
    reader.paste(*read)
    assert "kbroker acl allow User:ann produce --topic orders" in reader.paste_failing(write)


def open_the_console(link):
    browser = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor()
    )
    with browser.open(link, timeout=LIMIT_S) as overview:
        assert b'href="/topics"' in overview.read()
    with browser.open(f"{link.partition('?')[0]}topics/orders", timeout=LIMIT_S) as topic:
        assert b">1000<" in topic.read()


def install_in_a_project(reader, installer):
    """Go to another folder, save the page's first test of each client there, and install from the clone's git URL."""
    (reader.home / "project").mkdir(exist_ok=True)
    reader.session.append("cd ../project")
    examples = re.compile(r"^```python\n(.*?)^```$", re.DOTALL | re.MULTILINE)
    tests = [
        *examples.findall(FIXTURES)[:2],
        examples.findall((ROOT / "docs/testing-consumers.md").read_text())[0],
    ]
    (reader.home / "project/test_page.py").write_text("\n".join(tests))
    (command,) = [command for command, _ in commands_in(FIXTURES) if command.startswith(installer)]
    local, count = re.subn(r"https://[^']+", reader.folder.as_uri(), command)
    assert 1 == count
    reader.paste(local)

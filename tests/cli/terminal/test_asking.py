"""Verbs that ask before they delete: on a terminal alone, and Ctrl-C is an answer too."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import pty
import select
import signal
import termios
import time

import pytest

from tests.cli.conftest import LIMIT_S


@contextlib.contextmanager
def asked(process, *args):
    """A verb on a terminal that has asked: the process, our end of the terminal, and the screen so far."""
    ours, theirs = pty.openpty()
    try:
        # a session of its own, whose terminal this is: Ctrl-C is typed, not sent
        one = process(
            *args, stdin=theirs, stdout=theirs, stderr=theirs, preexec_fn=lambda: own_terminal(theirs)
        )
        os.close(theirs)
        yield one, ours, read_question(ours)
    finally:
        os.close(ours)


def read_question(fd):
    """Return what is printed up to the end of the next question."""
    seen = b""
    while b"[y/N]: " not in seen:
        seen += read_some(fd)
    return seen.decode()


def own_terminal(fd):
    os.setsid()
    fcntl.ioctl(fd, termios.TIOCSCTTY, 0)


def read_some(fd):
    """What is printed next, within the limit."""
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    assert poll.poll(LIMIT_S * 1000), "nothing was printed"
    return os.read(fd, 65_536)


def topic_to_delete(broker, topic):
    return ["topic", "delete", topic], lambda: topic in broker.topics()


def group_to_delete(cli, topic):
    cli("group", "reset-offsets", "asked", "--topic", topic, "--to", "0", "--execute")
    return ["group", "delete", "asked"], lambda: "asked" in cli("group", "list").out


@pytest.fixture(params=["topic", "group"])
def deleting(request, broker, cli, topic):
    """A verb that deletes, and whether what it deletes is there."""
    return topic_to_delete(broker, topic) if request.param == "topic" else group_to_delete(cli, topic)


def test_ctrl_c_at_the_question_ends_it_at_once(process, deleting):
    subcommand, is_there = deleting
    with asked(process, *subcommand) as (one, terminal, _):
        os.write(terminal, b"\x03")

        assert 130 == ended(one, terminal)
    assert is_there()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("typed", "code", "stays"), [(b"y\n", 0, False), (b"\n", 1, True), (b"no\n", 1, True)]
)
def test_nothing_but_a_yes_deletes(process, deleting, typed, code, stays):
    subcommand, is_there = deleting
    with asked(process, *subcommand) as (one, terminal, _):
        os.write(terminal, typed)

        assert code == ended(one, terminal)
    assert stays == is_there()


def ended(one, terminal):
    """The exit code; what is printed meanwhile is read, so that printing it waits for nobody."""
    deadline = time.monotonic() + LIMIT_S
    while one.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(OSError):  # Linux says so that nobody holds the other end
            read_some(terminal)
    return one.wait(LIMIT_S)


def test_yes_is_an_option_too(cli, topic, broker):
    assert f"deleted {topic}\n" == cli("topic", "delete", topic, "--yes").out


def test_sigterm_at_the_question_ends_it_at_once(process, broker, topic):
    with asked(process, "topic", "delete", topic) as (one, terminal, _):
        one.send_signal(signal.SIGTERM)

        assert 143 == ended(one, terminal)
    assert topic in broker.topics()


def test_a_question_names_its_cluster_before_the_answer(process, broker, topic, nobody, tmp_path):
    file, servers = tmp_path / "staging.properties", broker.bootstrap_servers
    file.write_text(f"bootstrap.servers={nobody},{servers}\n")

    with asked(process, "topic", "delete", topic, "--command-config", file) as (_, _, screen):
        assert [
            f"warning: the deletion of topic {topic} is final, because the broker config kbroker.trash.keep.ms is 0",
            f"cluster {servers} (from KBROKER_BOOTSTRAP): delete {topic} and all records in it? [y/N]: ",
        ] == screen.splitlines()


def test_a_question_names_the_file_that_the_flag_overrides(process, broker, topic, nobody, tmp_path):
    file, servers = tmp_path / "staging.properties", broker.bootstrap_servers
    file.write_text(f"bootstrap.servers={nobody}\n")

    with asked(process, "topic", "delete", topic, "--command-config", file, "-b", servers) as (_, _, screen):
        assert screen.splitlines()[-1].startswith(f"cluster {servers} (-b overrides {file}): delete {topic} ")


@pytest.mark.parametrize(
    "line",
    [
        "topic delete {} -o json",
        "topic alter {} -p 4",
        "config set topic {} segment.ms=1000000",
        "group reset-offsets named --topic {} --to 0 --execute",
    ],
)
def test_the_result_of_a_change_names_its_cluster_on_stderr(cli, broker, topic, line):
    done = cli(*line.format(topic).split(), "-b", broker.bootstrap_servers)

    assert f"on cluster {broker.bootstrap_servers}" == done.err.splitlines()[-1]
    assert broker.bootstrap_servers not in done.out


@pytest.mark.parametrize(
    "line", ["topic describe {}", "group reset-offsets named --topic {} --to 0", "produce {}"]
)
def test_reading_a_preview_and_a_producer_in_a_script_name_no_cluster(cli, topic, line):
    assert "cluster" not in cli(*line.format(topic).split(), stdin=b"record\n").err


@pytest.mark.parametrize(
    ("line", "typed", "code", "retention_ms"),
    [
        ("topic alter {topic} -c retention.ms=604800 -p 4", b"n\n", 1, "604800000"),
        ("config set topic {topic} retention.ms=604800", b"y\n", 0, "604800"),
        ("import {file} --alter-existing", b"\x03", 130, "604800000"),
    ],
)
def test_a_shorter_retention_is_asked_about_with_both_durations_and_the_records_that_go(
    process, broker, cli, topic, tmp_path, line, typed, code, retention_ms
):
    broker.produce(topic, b"a", b"b", timestamp=time.time_ns() // 1_000_000 - 86_400_000)
    entry = {"name": topic, "partitions": 4, "replication_factor": 1, "configs": {"retention.ms": 604_800}}
    (file := tmp_path / "cluster.json").write_text(json.dumps({"format": 1, "topics": [entry]}))

    with asked(process, *line.format(topic=topic, file=file).split()) as (one, terminal, screen):
        if not line.startswith("config"):
            assert "permanently add partitions" in screen
            os.write(terminal, b"y\n")
            screen = read_question(terminal).removeprefix("y\r\n")
        os.write(terminal, typed)

        assert code == ended(one, terminal)
    assert [
        f"warning: topic {topic}: retention.ms changes from 7 d to 10 min 5 s; about 2 of 2 records "
        "will expire, and be deleted once their whole segment has expired; "
        "records from a recent backfill or replica move stay longer, usually for up to a day",
        f"cluster {broker.bootstrap_servers} (from KBROKER_BOOTSTRAP): apply this change? [y/N]: ",
    ] == screen.splitlines()
    assert f"{retention_ms}\n" == cli("config", "get", "topic", topic, "retention.ms").out
    assert 3 == len(cli("topic", "describe", topic).rows)

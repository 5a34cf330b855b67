"""Lines of stdin, by whatever descriptor they come."""

from __future__ import annotations

import asyncio
import fcntl
import itertools
import os
import re
import resource
import threading
from contextlib import aclosing, suppress
from pathlib import Path

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from kbroker.cli.records import lines
from tests.cli.conftest import LIMIT_S

# `select` knows descriptors below this.
SELECT_MAX = 1_024


@pytest.fixture
def high():
    """A pipe whose reading end has a high number, as in a process that has a thousand files open."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 2 * SELECT_MAX)), hard))
    ours, theirs = os.pipe()
    number = fcntl.fcntl(ours, fcntl.F_DUPFD_CLOEXEC, SELECT_MAX + 1)
    os.close(ours)
    yield number, theirs
    for fd in (number, theirs):
        os.close(fd)
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_a_descriptor_above_1023_is_read_like_any_other(high):
    reading, writing = high
    os.write(writing, b"one\ntwo\n")

    assert b"one\ntwo\n" == lines._read_some(reading)


def test_what_is_in_a_pipe_is_taken_together(high):
    reading, writing = high
    for _ in range(3):
        os.write(writing, b"x" * 10_000)

    assert 30_000 == len(lines._read_some(reading))


async def test_a_file_is_read_to_its_end(tmp_path):
    file = tmp_path / "lines"
    file.write_bytes(b"line\n" * 300_000 + b"last")

    with file.open("rb") as opened:
        got = [line async for some, _ in lines.read_lines(opened.fileno()) for line in some]

    assert (300_001, b"last") == (len(got), got[-1])


async def test_the_thread_of_a_consumer_that_left_does_not_read_the_next_file_with_its_descriptor(
    high, tmp_path
):
    reading, writing = high
    (tmp_path / "next").write_bytes(b"of another reader\n")
    os.write(writing, b"one\n")
    others = set(threading.enumerate())
    async with aclosing(lines._read_chunks(reading)) as chunks:
        await anext(chunks)
        [thread] = [each for each in threading.enumerate() if each not in others and each.name == "stdin"]

    with (tmp_path / "next").open("rb", buffering=0) as file:
        os.dup2(file.fileno(), reading)
        with suppress(BrokenPipeError):  # the thread may have ended already
            os.write(writing, b"two\n")
        thread.join(LIMIT_S)

        assert (False, b"of another reader\n") == (thread.is_alive(), file.read())


@pytest.mark.parametrize("error", [OSError("the disk"), ValueError("what nobody thought of")])
async def test_an_error_of_the_reading_thread_reaches_the_consumer_of_lines(monkeypatch, error):
    def read_some(fd):
        raise error

    monkeypatch.setattr(lines, "_read_some", read_some)

    with pytest.raises(type(error), match=str(error)):
        async with asyncio.timeout(LIMIT_S):
            [each async for each in lines.read_lines(0)]


def test_select_is_used_nowhere():
    """It fails as soon as a process has a thousand files open."""
    root = Path(__file__).parents[3]
    paths = [path for folder in ("kbroker", "tests", "tools") for path in (root / folder).rglob("*.py")]

    assert [] == [path.name for path in paths if re.search(r"select\.select\(", path.read_text())]


def read_pieces(monkeypatch, pieces, **options):
    """The lines of what comes in these pieces."""
    coming = iter([*filter(None, pieces), b""])
    monkeypatch.setattr(lines, "_read_some", lambda fd: next(coming))

    async def read():
        return [line async for some, _ in lines.read_lines(0, **options) for line in some]

    return asyncio.run(read())


TEXTS = st.lists(
    st.text("ab \r\xe4\U0001f34e", max_size=4).filter(lambda line: not line.endswith("\r")), max_size=6
)
CUTS = st.lists(st.integers(0, 40), max_size=6)


def in_pieces(data, cuts):
    """The bytes, cut at these places."""
    edges = [0, *sorted(cuts), len(data)]
    return [data[start:end] for start, end in itertools.pairwise(edges)]


@seed(1)
@given(TEXTS, CUTS, st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]), st.sampled_from(["\n", "\r\n"]))
def test_text_is_the_same_lines_however_it_is_saved_and_in_whatever_pieces_it_comes(
    texts, cuts, encoding, end
):
    data = "".join(text + end for text in texts).encode(encoding)

    with pytest.MonkeyPatch.context() as monkeypatch:
        assert [text.encode() for text in texts] == read_pieces(monkeypatch, in_pieces(data, cuts))


@seed(1)
@given(st.lists(st.binary(max_size=5).map(lambda line: line.replace(b"\n", b"\r")), max_size=6), CUTS)
def test_raw_lines_are_their_bytes(values, cuts):
    data = b"".join(value + b"\n" for value in values)

    with pytest.MonkeyPatch.context() as monkeypatch:
        assert values == read_pieces(monkeypatch, in_pieces(data, cuts), raw=True)


def test_a_line_beyond_any_request_is_named(monkeypatch):
    monkeypatch.setattr(lines, "LINE_BYTES_MAX", 10)

    with pytest.raises(lines.LineTooLong, match=r"^line 3 is longer than the maximum request size"):
        read_pieces(monkeypatch, [b"a\nb\nccc", b"c" * 8, b"\n"])


async def test_waiting_chunks_are_joined_but_no_line_waits_for_later_input(monkeypatch):
    coming, is_drained, may_end = [b"a\n", b"b\n", b"c\nunfinished"], threading.Event(), threading.Event()

    def read_some(fd):
        if coming:
            return coming.pop(0)
        is_drained.set()
        may_end.wait(LIMIT_S)
        return b""

    def wanted_bytes():
        return 1000

    monkeypatch.setattr(lines, "_read_some", read_some)
    async with aclosing(lines.read_lines(0, raw=True, wanted_bytes=wanted_bytes)) as chunks:
        first = asyncio.ensure_future(anext(chunks))
        await asyncio.sleep(0)  # the thread starts
        assert is_drained.wait(LIMIT_S)  # blocks the loop, so that all three chunks are waiting

        assert ([b"a", b"b", b"c"], 6) == await first
        may_end.set()
        assert ([b"unfinished"], 11) == await anext(chunks)

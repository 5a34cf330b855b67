"""`kbroker dump-log` shows what a start would replay from the journal."""

import pytest
from click.testing import CliRunner

from kbroker.cli.dump_log import dump_log
from kbroker.storage.files.disk import RealDisk
from kbroker.storage.journal.format import BLOCK_BYTES, FILES
from tests.support.storage import TOPIC_ID, TP, Broker, batch, config


@pytest.fixture
def journal(tmp_path):
    """The first file of a killed broker's journal, with three groups."""
    broker = Broker(RealDisk(), str(tmp_path))
    broker.directory.open(0, "cluster")
    broker.make_journal()
    log = broker.directory.log(TP, TOPIC_ID, config())
    for value in (b"synced", b"one", b"two", b"three"):
        log.append(batch(value), 0)
        broker.settle()
    broker.directory.abandon()
    return tmp_path / FILES[0]


def dump(*arguments):
    result = CliRunner().invoke(dump_log, list(map(str, arguments)), catch_exceptions=False)
    return result.exit_code, result.output


def flip(path, at):
    data = bytearray(path.read_bytes())
    data[at] ^= 1
    path.write_bytes(data)


def test_live_entries_are_shown_with_their_segments_and_records(journal):
    code, output = dump("--print-data-log", journal)

    assert 0 == code
    assert ["one", "two", "three"] == [
        line.split("value=")[1] for line in output.splitlines() if "value=" in line
    ]
    assert 3 == output.count("segment=orders-0/00000000000000000000.log")
    assert "3 live groups, 3 entries" in output


def test_a_bad_group_before_a_good_one_is_damage(journal):
    flip(journal, 2 * BLOCK_BYTES + 100)

    code, output = dump("--verify", journal)

    assert 1 == code
    assert output == (
        f"{journal}: DAMAGED journal: 1 of its 3 groups of entries cannot be read. "
        "The damage may be in either of the two journal files. Keep both files, "
        "because the broker replays the intact entries at startup\n"
    )


def test_a_file_without_its_header_is_read_by_the_header_of_the_other(journal):
    flip(journal, 5)

    code, output = dump(journal)

    assert (1, True) == (code, "3 live groups" in output)


@pytest.mark.parametrize("content", [b"", b"\xff" * 10_000])
def test_a_lone_file_of_other_content_is_damaged(tmp_path, content):
    (tmp_path / FILES[1]).write_bytes(content)

    assert 1 == dump(tmp_path / FILES[1])[0]


@pytest.mark.parametrize("flags", [[], ["--verify"]])
def test_the_dump_of_a_segment_says_when_the_journal_holds_more(journal, flags):
    segment = journal.parent / f"orders-0/{0:020}.log"
    assert "journal contains" not in dump(*flags, segment)[1]
    lacking = batch(b"two").size + batch(b"three").size
    segment.write_bytes(segment.read_bytes()[:-lacking])

    code, output = dump(*flags, segment)

    assert 0 == code
    assert f"{segment}: the journal contains {lacking} more bytes of this segment, up to offset 3." in output

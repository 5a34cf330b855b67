"""A mirror from a tiered topic into a tiered copy."""

import pytest

from tests.support.mirrors import begin, run, transactional, values
from tests.support.tiered_broker import TIERED_SMALL, await_offloaded, with_bucket
from tests.support.waiting import LIMIT_S

pytestmark = pytest.mark.slow


@pytest.fixture
def old(tmp_path):
    with with_bucket(tmp_path / "old") as broker:
        broker.create_topic("t", 1, TIERED_SMALL)
        yield broker


@pytest.fixture
def new(tmp_path):
    with with_bucket(tmp_path / "new") as broker:
        yield broker


@pytest.mark.long
def test_a_copy_is_offloaded_while_it_follows_and_is_promoted_with_all_records(old, new, mirror):
    new.create_topic("t", 1, TIERED_SMALL)
    for value in "abcd":
        old.produce("t", value)
    producer = transactional(old, "paying")
    for value, end in ("no", producer.abort_transaction), ("yes", producer.commit_transaction):
        begin(producer, ("t", value, None, 0))
        end(LIMIT_S)
    run(old, "topic", "delete-records", "t", "--before", 1, "--partition", 0)
    await_offloaded(old)
    mirror.follow()
    new.wait_for_records("t", 4, isolation="read_uncommitted", timeout=LIMIT_S)
    await_offloaded(new)
    mirror.kill()
    run(old, "topic", "delete-records", "t", "--before", 2, "--partition", 0)
    old.produce("t", "late")
    new.kill()  # its blocks are no longer cached
    new.start()

    assert "open for writing: t\n" == mirror("promote").stdout

    assert (old.records("t", isolation="read_uncommitted"), ["c", "d", "yes", "late"]) == (
        new.records("t", isolation="read_uncommitted"),
        values(new),
    )


def test_an_untiered_copy_gets_the_archive_of_its_source_and_a_warning(old, new, mirror):
    old.produce("t", "a", "b")
    await_offloaded(old)

    done = mirror("copy")

    assert ["a", "b"] == values(new)
    assert "the source is tiered" in done.stderr

"""Dead letters that nobody has resent, on the overview and in the lists of groups."""

import asyncio
from contextlib import aclosing, asynccontextmanager

import pytest

from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.errors import Unreachable
from kbroker.console import unsent_jobs
from kbroker.console.unsent_jobs import REUSE_SECONDS, SHOWN_SECONDS, UnsentJobs, Verdict
from tests.support.console import hidden_fields
from tests.support.failed_jobs import FailedJobs
from tests.support.raw_client import address_of
from tests.support.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def queue(broker, topic):
    with FailedJobs(broker, f"{topic}-jobs", copy=False) as made:
        yield made


class Watcher:
    """An `UnsentJobs` with a clock that the test sets, and a list of the groups whose dead letters it has searched."""

    def __init__(self, broker, monkeypatch):
        self.now, self.rounds, self.searched, self.is_down = 0.0, 0, [], False
        self.jobs, self._broker = UnsentJobs(lambda: self.now), broker
        search = unsent_jobs.newest_unsent

        def counted(cluster, topic, group, sent_at):
            self.searched.append(group)
            return search(cluster, topic, group, sent_at)

        monkeypatch.setattr(unsent_jobs, "newest_unsent", counted)
        monkeypatch.setattr(unsent_jobs, "WAIT_SECONDS", LIMIT_S)

    @asynccontextmanager
    async def lend(self):
        self.rounds += 1
        if self.is_down:
            raise Unreachable("down")
        async with aclosing(Cluster([Address(*address_of(self._broker.bootstrap_servers))])) as cluster:
            yield cluster

    async def view(self, *groups, after=0.0):
        """Return the failed and the unchecked groups that a page shows, and then let the round end."""
        self.now += after
        before = asyncio.all_tasks()
        found = await self.jobs.of(groups, self.lend)
        await asyncio.gather(*asyncio.all_tasks() - before, return_exceptions=True)
        return list(found.failed_ms), found.unchecked


@pytest.fixture
def watcher(broker, monkeypatch):
    return Watcher(broker, monkeypatch)


def test_failed_jobs_are_on_the_overview_and_in_the_lists_until_they_are_sent_again(visitor, queue):
    def marks():
        return [
            f"{queue.name} · The newest such dead letter" in visitor.get("/").text,
            f"{queue.name} Stable failed jobs" in visitor.get("/groups", q=queue.name).text,
            f"{queue.name} Stable failed jobs" in visitor.get(f"/topics/{queue.name}/groups").text,
        ]

    queue.fail(b"a")
    visitor.submit(
        "/new-topic", topic=f"{queue.name}-new"
    )  # a change ends the reuse of the overview's groups
    eventually(lambda: marks() == [True] * 3)
    assert b'badge ok">Stable' not in visitor.get("/groups", q=queue.name).body

    path = f"/groups/{queue.name}/resend"
    visitor.post(path, **hidden_fields(visitor.get(path)), confirmed=1)

    eventually(lambda: marks() == [False] * 3)


def test_a_dead_letter_without_a_copy_says_so_instead_of_showing_null(visitor, queue):
    queue.fail(b"a", key=b"k")
    queue.forge(0, b"copied")

    text = visitor.get(f"/groups/{queue.name}").text

    assert (1, 1) == (text.count("no copy is stored"), text.count("null copied"))
    assert "errors.deadletterqueue.copy.record.enable=true" in text


def test_the_pages_of_a_dead_letter_topic_do_not_show_a_missing_copy_as_a_tombstone(visitor, broker, queue):
    queue.fail(b"a", key=b"k")
    path = f"/topics/{queue.letters}"

    for text in (visitor.get(path + rest).text for rest in ("", "/records/0/0", "/send")):
        assert (True, False, False) == ("no copy is stored" in text, "tombstone" in text, "null" in text)
        assert "errors.deadletterqueue.copy.record.enable=true" in text
    assert "dead letter no copy is stored" in visitor.get(path).text

    queue.forge(0, None, key=b"the copy of a tombstone")
    queue.forge(0, b"copied")
    broker.produce(queue.letters, None)
    pages = [visitor.get(f"{path}/records/0/{offset}") for offset in (1, 2, 3)]
    assert [True, False, True] == [b">tombstone<" in page.body for page in pages]
    assert not any("no copy" in page.text for page in pages)


async def test_only_a_dead_letter_topic_that_has_changed_is_read_again(watcher, broker, queue):
    with FailedJobs(broker, f"{queue.name}-2") as other:
        names = queue.name, other.name, "without-a-dead-letter-topic"
        queue.fail(b"a")
        assert ([queue.name], []) == await watcher.view(*names)
        other.fail(b"later")

        assert ([queue.name], []) == await watcher.view(*names, after=REUSE_SECONDS - 1)
        assert 1 == watcher.rounds
        assert ([queue.name], []) == await watcher.view(*names, after=1)  # the page does not wait

        assert ([other.name, queue.name], []) == await watcher.view(*names)
        assert [queue.name, other.name] == watcher.searched


async def test_a_page_does_not_wait_for_the_first_check_of_many_groups(watcher):
    names = [f"many-{number}" for number in range(unsent_jobs.AWAITED_GROUPS_MAX + 1)]

    assert [([], names), ([], [])] == [await watcher.view(*names) for _ in range(2)]


async def test_an_old_verdict_is_not_shown_and_a_failed_round_is_followed_by_a_pause(watcher):
    await watcher.view("quiet")
    watcher.is_down = True

    assert ([], ["quiet"]) == await watcher.view("quiet", after=SHOWN_SECONDS)
    watcher.is_down = False
    assert ([], ["quiet"]) == await watcher.view("quiet", after=REUSE_SECONDS - 1)
    assert ([], []) == await watcher.view("quiet", after=1)


async def test_a_slow_search_does_not_replace_the_verdict_of_a_later_one(watcher):
    watcher.jobs.note("resent", Verdict(-1.0))
    watcher.jobs.note("resent", Verdict(-2.0, failed_ms=5))

    assert ([], []) == await watcher.view("resent")


async def test_a_page_starts_no_round_while_another_is_running(watcher):
    views = await asyncio.gather(watcher.view("first"), watcher.jobs.of(["second"], watcher.lend))

    assert (["second"], 1) == (views[1].unchecked, watcher.rounds)

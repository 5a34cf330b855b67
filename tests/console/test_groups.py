"""The pages of groups without JavaScript: lag, the reasons for it, resets and their commands."""

import html
import re
import subprocess
import time

import pytest
from confluent_kafka import Producer
from markupsafe import escape

from kbroker.testing import Broker, FaultyBroker
from tests.support import raw_groups
from tests.support.console import KBROKER, LIMIT_S, PATIENT, Visitor, commit, console, run_command_of
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import assignment, join
from tests.support.raw_share import REJECT, RELEASE, TAKES_LETTERS, Queue, letters_to
from tests.support.raw_streams import RawStreamer, StreamsScene, settle, subtopology
from tests.support.transactions import leave_hanging
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def stand_at(broker, topic):
    """Put the group that is named as the topic at an offset."""
    return lambda offset: commit(broker.bootstrap_servers, topic, topic, offset)


def previewed_in(page):
    return html.unescape(re.search(r'name="previewed" value="([^"]*)"', page.body.decode())[1])


def test_a_group_has_caught_up_when_only_markers_and_aborted_records_are_left(
    broker, visitor, topic, stand_at
):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": topic})
    producer.init_transactions(LIMIT_S)
    for end in (producer.commit_transaction, producer.abort_transaction, None):
        producer.begin_transaction()
        if end:
            producer.produce(topic, b"x")
            producer.flush(LIMIT_S)
            end(LIMIT_S)
    eventually(
        lambda: len(visitor.get(f"/topics/{topic}", stored=1).offsets) == 4, "the last marker is written"
    )
    stand_at(1)

    assert f"{topic} Empty 0 caught up" in visitor.get("/groups", q=topic).text
    assert "Where it is behind" not in visitor.get(f"/groups/{topic}").text


@pytest.mark.parametrize("age_seconds, is_behind", [(0, False), (120, True)])
def test_a_running_group_is_behind_only_if_its_next_record_is_old(
    broker, visitor, topic, stand_at, age_seconds, is_behind
):
    stand_at(0)
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        join(client, topic)
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
        producer.produce(topic, b"next", timestamp=int(1000 * (time.time() - age_seconds)))
        assert 0 == producer.flush(LIMIT_S)

        text = visitor.get(f"/groups/{topic}").text

    assert (is_behind, is_behind) == ("Where it is behind" in text, "A restart resumes at offset 0" in text)
    assert text.index("Lag 1") < text.index("Committed") < text.index("Measuring")


def test_the_overview_lists_the_most_urgent_groups_then_abandoned_ones_and_reuses_its_check():
    with FaultyBroker() as broker, RawClient(address_of(broker.bootstrap_servers)) as client:
        for seconds in (86_400, 600, 300, 120, -30):
            broker.produce("orders", "x", timestamp=int(1000 * (time.time() - seconds)))
        for group, offset in {"abandoned": 0, "crashed": 1, "between-commits": 4}.items():
            assert 0 == raw_groups.commit(client, group, {("orders", 0): offset})
        for group, offset in {"slow": 3, "blocked": 2, "healthy": 4}.items():
            assert 0 == join(client, group).commit("orders", offset)
        limits = PATIENT | {"console.attention:REUSE_SECONDS": 3600}
        with console(broker.bootstrap_servers, limits=limits) as running:
            visitor = Visitor.with_link(running.link)
            page = visitor.get("/")
            requests = [len(broker.requests(api)) for api in ("ListGroups", "Fetch")]
            assert "blocked behind" in visitor.get("/").text
            assert requests == [len(broker.requests(api)) for api in ("ListGroups", "Fetch")]
            behind = visitor.get(page.link("Show all groups that are behind"))

    def groups_in(response):
        return re.findall(r'href="/groups/([^"]*)"', response.body.decode())

    assert ["blocked", "slow", "crashed", "abandoned"] == groups_in(page)
    assert ["blocked", "slow", "crashed", "abandoned"] == groups_in(behind)
    for words in (
        "Overview Healthy",
        "orders-0 at offset 2",
        "Checked 6 groups",
        "1 group has been inactive for a long time abandoned · It has no members, and the oldest unread record",
    ):
        assert words in page.text
    assert re.search(r"blocked Stable 3 behind \d+ min", behind.text)
    assert b'badge ok">Stable' not in behind.body


def test_the_overview_names_the_groups_that_it_could_not_check_and_says_why():
    with FaultyBroker() as broker, RawClient(address_of(broker.bootstrap_servers)) as client:
        broker.produce("orders", "x", timestamp=1)
        for group, offset in {"refused": 0, "unread": 0, "done": 1}.items():
            assert 0 == join(client, group).commit("orders", offset)
        join(client, "uncommitted", assignment("orders", 1))
        broker.error("DescribeGroups", "GROUP_AUTHORIZATION_FAILED", group="refused", times=None)
        broker.error("Fetch", "TOPIC_AUTHORIZATION_FAILED", times=None)
        with console(broker.bootstrap_servers) as running:
            visitor = Visitor.with_link(running.link)
            page, listing = visitor.get("/"), visitor.get("/groups")
            own = visitor.get("/groups/uncommitted")

    uncommitted = "In orders-0, no offset has been committed for an assigned partition"
    assert f"2 groups could not be checked uncommitted · {uncommitted}" in listing.text
    assert uncommitted in own.text
    assert 200 == page.status
    for words in (
        "Overview Healthy",
        "Checked 1 of 4 groups ",
        "3 groups could not be checked",
        "refused · Its coordinator rejected the request",
        f"uncommitted · {uncommitted}",
        "unread · In orders-0, you are not authorized to read the topic",
    ):
        assert words in page.text


def test_the_overview_names_groups_with_leftover_offsets_after_a_blocked_group():
    with Broker() as broker, RawClient(address_of(broker.bootstrap_servers)) as client:
        for topic, seconds in {"legacy": 86_400, "orders": 600}.items():
            broker.produce(topic, *"abcdefghijklmno", timestamp=int(1000 * (time.time() - seconds)))
        for group, offset in {f"moved-{number}": 15 for number in range(6)}.items() | {("blocked", 8)}:
            member = join(client, group, assignment("orders", 1))
            assert 0 == member.commit_all({("legacy", 0): 0, ("orders", 0): offset})
        with console(broker.bootstrap_servers) as running:
            visitor = Visitor.with_link(running.link)
            overview, moved, blocked = map(visitor.get, ("/", "/groups/moved-0", "/groups/blocked"))
            nearby = visitor.get(blocked.link("Show nearby records"))
            form = visitor.get(blocked.link("Reset this partition"))

    assert re.search(
        r"blocked behind .* 6 groups are running, but have old offsets .* No member reads legacy.* and 1 more",
        overview.text,
    )
    assert ("Where it is" in moved.text, "group delete-offsets moved-0 --topic legacy" in moved.text) == (
        False,
        True,
    )
    assert ("inactive for a long time" in overview.text, "Equivalent command" in moved.text) == (False, False)
    assert "take its offset from the consumer's log" in blocked.text
    assert list(range(3, 15)) == sorted(nearby.offsets)
    assert b'name="to" value=""' in form.body  # the console cannot know which record to skip


def test_a_group_that_has_not_noticed_an_added_partition_needs_attention_and_keeps_its_offsets():
    with Broker() as broker, RawClient(address_of(broker.bootstrap_servers)) as client:
        broker.create_topic("orders", 2)
        broker.produce("orders", "x", partition=1, timestamp=int(1000 * (time.time() - 7200)))
        member = join(client, "grown", assignment("orders", 1))
        assert 0 == member.commit_all({("orders", 0): 0, ("orders", 1): 0})
        with console(broker.bootstrap_servers) as running:
            overview, own = map(Visitor.with_link(running.link).get, ("/", "/groups/grown"))

    assert re.search("need attention .* grown behind .* orders-1 at offset 0, which no member", overview.text)
    assert "have probably not noticed that partitions were added. Restart them" in own.text
    assert not re.search("delete-offsets|a record stops", own.text)


def test_the_preview_of_a_skip_warns_and_links_to_the_skipped_records(visitor, topic, send, stand_at):
    send(b"a", b"b", b"c", b"d")
    stand_at(1)

    skip, rewind = (visitor.get(f"/groups/{topic}/reset", to=offset) for offset in (3, 0))

    assert "The group will never process skipped records" in skip.text
    assert [1, 2] == sorted(visitor.get(skip.link("Show skipped records")).offsets)
    assert "skipped records" not in rewind.text


def test_a_group_is_told_of_offsets_that_were_deleted_before_it_read_them(
    broker, visitor, topic, send, stand_at
):
    send(b"a", b"b", b"c", b"next")
    stand_at(1)
    command = [*KBROKER, "topic", "delete-records", topic, "--before", "3", "-b", broker.bootstrap_servers]
    subprocess.run(command, check=True, capture_output=True, stdin=subprocess.DEVNULL, timeout=LIMIT_S)

    text = visitor.get(f"/groups/{topic}").text

    assert "lost 2 offsets that the group had not read" in text
    assert "Value next" in text
    assert "the group has no members" in text


def test_a_loss_is_on_the_overview_and_the_commands_on_its_page_restore_and_accept_it():
    with Broker({"kbroker.trash.keep.ms": 3_600_000}) as broker:
        broker.produce("orders", *"x" * 105)
        with RawClient(address_of(broker.bootstrap_servers)) as client:
            assert 0 == raw_groups.commit(client, "stopped", {("orders", 0): 101})
            assert 0 == raw_groups.commit(client, "done", {("orders", 0): 105})
            assert 0 == join(client, "running").commit("orders", 3)
        emptying = [
            *KBROKER,
            "topic",
            "delete-records",
            "orders",
            "--before",
            "end",
            "-b",
            broker.bootstrap_servers,
        ]
        subprocess.run(emptying, check=True, capture_output=True, stdin=subprocess.DEVNULL, timeout=LIMIT_S)
        with console(
            broker.bootstrap_servers, limits=PATIENT | {"client.trash.group_losses:TRASH_SECONDS": 30}
        ) as running:
            visitor = Visitor.with_link(running.link)
            overview, page = visitor.get("/"), visitor.get("/groups/stopped")
            behind = visitor.get(overview.link("Show all groups that are behind")).text

            run_command_of(page)
            run_command_of(page._replace(body=page.body.partition(b"trash restore")[2]))

            after = visitor.get("/groups/stopped").text
        assert 105 == len(broker.records("orders-restored"))
    assert "running behind 102 lost" in overview.text
    assert (
        "2 groups have lost records running · The group had not read 102 offsets that the log no longer has. "
        "stopped · The group had not read 4 offsets"
    ) in overview.text
    assert "inactive for a long time" not in overview.text
    assert ("stopped Empty 4 inactive 4 lost" in behind, "done" in behind) == (True, False)
    assert "The group has lost up to 4 records of orders. " in page.text
    assert "101 to 104 in partition 0. The trash still has these offsets." in page.text
    assert ("caught up" in after, "lost" in after) == (True, False)


def test_the_command_on_the_page_of_a_stuck_group_aborts_its_hanging_transaction():
    with Broker() as broker:
        broker.create_topic("orders")
        leave_hanging(broker, "orders", producer_id=777)
        commit(broker.bootstrap_servers, "stuck", "orders", 1)
        with console(broker.bootstrap_servers) as running:
            visitor = Visitor.with_link(running.link)
            page = visitor.get("/groups/stuck")
            assert "wait at offset 1 for the transaction of producer 777" in page.text

            run_command_of(page)

            assert "Value behind" in visitor.get("/groups/stuck").text


def test_a_reset_commits_the_previewed_offsets_although_more_records_came(visitor, topic, send, stand_at):
    send(b"a", b"b", b"c")
    stand_at(1)
    preview = visitor.get(f"/groups/{topic}/reset", to="end")
    assert f"{topic}-0 1 3 skips offsets 1 to 2" in preview.text
    send(b"later")

    done = visitor.submit(f"/groups/{topic}/reset", to="end", previewed=previewed_in(preview), confirmed=1)

    assert f"{topic}-0 3 4 1" in visitor.follow(done).text


@pytest.mark.parametrize("fields", [{"to": "2020-01-01 00:00:01"}, {"by": "-2"}, {"to": "-2"}])
def test_the_command_of_a_preview_does_what_it_shows(visitor, topic, send, stand_at, fields, monkeypatch):
    monkeypatch.setenv("TZ", "XYZ+5")
    for second in range(3):
        send(b"x", timestamp=1_577_836_800_000 + 1000 * second)
    stand_at(3)
    preview = visitor.get(f"/groups/{topic}/reset", topic=topic, partition=0, **fields)

    run_command_of(preview)

    assert f"{topic}-0 3 1 repeats offsets 1 to 2" in preview.text
    assert f"{topic}-0 1 3 2" in visitor.get(f"/groups/{topic}").text


@pytest.mark.parametrize(
    "fields, words",
    [
        ({"to": "end", "by": "1"}, "not both"),
        ({"to": "soon"}, "'soon' is not a valid position. Expected"),
        ({"by": "1.5"}, "by must be a whole number"),
        ({"to": "end", "partition": "0"}, "requires a topic"),
        ({"to": "end", "topic": "missing"}, "There is no topic 'missing'"),
        ({"to": "99"}, "99 is outside the log"),
    ],
)
def test_a_wrong_reset_names_the_cause(visitor, topic, stand_at, fields, words):
    stand_at(0)

    assert words in visitor.get(f"/groups/{topic}/reset", **fields).text


@pytest.mark.parametrize("name", ["a/reset", "..", "-", "-x", "50% ü?#", "it's $(x)"])
def test_a_group_with_an_odd_name_has_its_pages_and_its_command(broker, visitor, topic, name):
    commit(broker.bootstrap_servers, name, topic, 0)
    listed = visitor.get("/groups").body.decode().replace("<wbr>", "")
    link = re.search(rf'href="([^"]*)"><bdi>{re.escape(str(escape(name)))}<', listed)
    page = visitor.get(html.unescape(link[1]))
    assert f"Groups / {name} Empty" in page.text

    run_command_of(visitor.get(page.link("Delete")))

    assert 404 == visitor.get(page.link("Reset offsets")).status


def test_a_share_group_shows_why_its_dead_letters_wait_and_then_the_newest_of_its_own(broker, visitor):
    with Queue(Endpoint(broker.bootstrap_servers), "mail", **letters_to("dlq.mail")) as queue:
        for number in range(12):
            broker.produce("mail", f"<b>{number}</b>")
        worker = queue.worker()
        worker.take()
        worker.acknowledge((0, 11, REJECT))
        waiting = "12 dead letters from offset 0 onward cannot be written: the topic dlq.mail does not exist"
        eventually(lambda: waiting in visitor.get("/groups/mail").text, "the page names the cause")
        assert "get no dead letters" in visitor.get("/groups/mail/reset", to="end").text

        broker.create_topic("dlq.mail", config=TAKES_LETTERS)
        eventually(lambda: queue.lag() == 0, "the letters are written")
        broker.produce("dlq.mail", "of another group", headers={"__dlq.errors.group": "mail-2"})

        page = visitor.get("/groups/mail")
        assert "mail-0 at 11 Offset rejected by client. 1 null <b>11</b>" in page.text
        assert not any(words in page.text for words in ("mail-0 at 1 ", "another group", "cannot be written"))
        search = html.unescape(re.search(r'href="([^"]*)">Search the topic', page.body.decode())[1])
        assert list(range(12)) == sorted(visitor.get(search).offsets)


def test_a_share_group_shows_its_records_that_wait_for_a_retry(broker, visitor):
    pauses = {"retry_backoff_ms": 3_000_000, "retry_backoff_max_ms": 3_000_000}
    with Queue(Endpoint(broker.bootstrap_servers), "retried", **pauses) as queue:
        queue.produce(5)
        worker = queue.worker()
        worker.take()
        assert "Retries" not in visitor.get("/groups/retried").text

        worker.acknowledge((0, 2, RELEASE))

        assert re.search(
            r"3 records waiting for a retry .* retried-0 3 \d\d min .*not blocked",
            visitor.get("/groups/retried").text,
        )


def test_a_share_group_shows_its_expired_locks_also_after_its_members_have_left(broker, visitor):
    with Queue(Endpoint(broker.bootstrap_servers), "late", record_lock_duration_ms=1000) as queue:
        queue.produce(5)
        worker = queue.worker()
        assert "Expired locks" not in visitor.get("/groups/late").text

        worker.take()
        eventually(lambda: "Expired locks" in visitor.get("/groups/late").text)
        worker.acknowledge(epoch=-1)
        worker.leave()

        assert re.search(
            r"5 records not acknowledged in time .* late-0 5 .* ago", visitor.get("/groups/late").text
        )


def test_a_share_group_shows_its_members_and_is_reset_to_a_start_offset(broker, visitor):
    with Queue(Endpoint(broker.bootstrap_servers), "queue") as queue:
        queue.produce(5)
        workers = [queue.worker(), queue.worker()]
        assert ". Stop its consumers" in visitor.get("/groups/queue/reset", to=2, topic="queue").text
        shown = visitor.get("/groups/queue").text
        for worker in workers:
            assert worker.id in shown
            worker.leave()
        preview = visitor.get("/groups/queue/reset", to=2, topic="queue")

        done = visitor.submit("/groups/queue/reset", to=2, previewed=previewed_in(preview), confirmed=1)

        text = visitor.follow(done).text
        for words in ("share group", "Start offset", "queue-0 2 5 3", "Value job"):
            assert words in text
        assert "queue Empty 3" in visitor.get("/groups", q="queue").text


def test_a_streams_group_shows_the_topics_that_it_lacks_and_then_its_tasks(broker, visitor, topic):
    with StreamsScene(Endpoint(broker.bootstrap_servers), f"{topic}-app") as scene:
        member = RawStreamer(scene, "a", [subtopology("<b>", [f"{topic}-later"])]).join()
        assert f"These topics are missing: {topic}-later." in visitor.get(f"/groups/{scene.name}").text

        broker.create_topic(f"{topic}-later", 2)
        settle(member)

    assert "active tasks: <b>_0 <b>_1 · standby: none" in visitor.get(f"/groups/{scene.name}").text


def test_a_consumer_that_is_blocked_before_its_first_commit_shows_its_record_and_can_be_reset(
    broker, visitor, topic, send
):
    send(b"poison", b"next")
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        join(client, topic, assignment(topic, 1))

        page = visitor.get(f"/groups/{topic}")
        reset = page.link("Reset this partition")
        skipping, keeping = (visitor.get(f"{reset}&to={to}") for to in (1, 0))

    assert "The log begins at offset 0 Key null Value poison" in page.text
    assert [0] == visitor.get(skipping.link("Show skipped records")).offsets
    for words in "will never process skipped records", f"has no committed offset in {topic}:0":
        assert (True, False) == (words in skipping.text, words in keeping.text)


def test_the_refusal_to_delete_a_running_group_is_a_sentence_and_leads_back_to_the_group(
    broker, visitor, topic
):
    name = f"{topic}/a b"
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        join(client, name)

        refusal = visitor.get(visitor.get(f"/groups/{topic}%2Fa%20b").link("Delete"))

        assert f"Group {name} has a member" in refusal.text
        assert f"Groups / {name} Stable" in visitor.get(refusal.link("Back to the group")).text

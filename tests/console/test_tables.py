"""Tables that sort, the groups of a topic, emptying one, and the explanations of configs."""

import html
import re
import time

import pytest
from confluent_kafka import Producer

from kbroker.config.topic_state import MIRROR_SOURCE, MirrorMark, TopicState
from kbroker.console.tables import breakable
from kbroker.testing import Broker, FaultyBroker
from tests.support.console import LIMIT_S, PATIENT, Visitor, commit, console, hidden_fields, run_command_of

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def shop():
    """Three groups on two topics."""
    with Broker() as broker:
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
        for age, (name, count) in enumerate({"empty": 0, "payments": 20, "orders": 9}.items()):
            broker.create_topic(name, partitions=1 if count else 2)
            for number in range(count):
                producer.produce(name, b"x", timestamp=int(time.time() - 1000 * age + number) * 1000)
        assert 0 == producer.flush(LIMIT_S)
        offsets = [
            ("audit", "orders", 9),
            ("billing", "orders", 7),
            ("billing", "payments", 0),
            ("crm", "orders", 1),
        ]
        for group, topic, offset in [*offsets, ("orders-old", "payments", 19)]:
            commit(broker.bootstrap_servers, group, topic, offset)
        yield broker


@pytest.fixture(scope="module")
def clerk(shop):
    """A visitor whose pages have two rows."""
    with console(shop.bootstrap_servers, limits=PATIENT | {"console.page_request:ROWS": 2}) as running:
        yield Visitor.with_link(running.link)


def names_from(visitor, address):
    """Return the first cells of a table on all its pages."""
    names = []
    while address:
        page = visitor.get(address)
        body = page.body.decode().replace("<wbr>", "")
        names += re.findall(r'<tr>\s*<td class="\w+"><a [^>]*>(?:<bdi>)?([^<]*)', body)
        address = page.link("Next")
    return names


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("/groups", "audit billing crm orders-old"),
        ("/groups?sort=-lag", "billing crm orders-old audit"),
        ("/groups?sort=lag", "audit orders-old crm billing"),
        ("/groups?sort=-time", "crm billing orders-old audit"),
        ("/groups?sort=-name", "orders-old crm billing audit"),
        ("/groups?q=payments", "billing orders-old"),
        ("/groups?q=orders&sort=-lag", "billing crm orders-old audit"),
        ("/groups?q=ORDER", "orders-old"),
        ("/groups?q=no+such/topic", ""),
        ("/topics/orders/groups?sort=-lag", "crm billing audit"),
        ("/topics/empty/groups", ""),
        ("/topics?sort=-records", "payments orders empty"),
        ("/topics?sort=-size", "payments orders empty"),
        ("/topics?sort=partitions", "orders payments empty"),
        ("/groups/billing?sort=-lag", "payments-0 orders-0"),
    ],
)
def test_a_filter_and_an_order_hold_across_pages(clerk, address, expected):
    assert expected.split() == names_from(clerk, address)


@pytest.mark.parametrize(
    "address",
    ["/", "/topics", "/topics/empty/partitions", "/topics/orders/groups", "/groups", "/groups/billing"],
)
def test_each_heading_leads_to_its_order_and_then_to_the_opposite(clerk, address):
    links = re.findall(r'<th [^>]*><a href="([^"]*)"', clerk.get(address, page=2).body.decode())

    assert len(links) >= 5
    for link in map(html.unescape, links):
        direction, back = re.search(
            r'aria-sort="(\w+)"><a href="([^"]*)"', clerk.get(link).body.decode()
        ).groups()
        assert ("=-" in link, "=-" not in link, False) == (
            direction == "descending",
            "=-" in back,
            "page" in link,
        )


def test_an_unknown_order_is_refused_with_the_known_ones(clerk):
    page = clerk.get("/groups", sort="<i>")

    assert (400, True) == (
        page.status,
        "cannot be sorted by '<i>'. Choose from name, state, lag" in page.text,
    )


def test_the_groups_of_a_topic_have_their_lag_in_it_alone(clerk):
    assert "billing Empty 2 " in clerk.get("/topics/orders/groups").text
    assert "billing Empty 22 " in clerk.get("/groups").text


@pytest.mark.long
def test_a_list_says_how_many_groups_did_not_answer_in_time(shop):
    with console(
        shop.bootstrap_servers, limits=PATIENT | {"console.pages.groups:ALL_LAGS_SECONDS": 0}
    ) as running:
        visitor = Visitor.with_link(running.link)

        for address in ("/groups?sort=-lag", "/groups?q=orders", "/topics/orders/groups"):
            assert "lags of 4 groups are not known" in visitor.get(address).text


def test_a_group_without_members_says_so_once_and_shows_its_partitions_first(clerk):
    text = clerk.get("/groups/billing").text

    assert 1 == text.count("has no members")
    assert text.index("Committed") < text.index("A restart resumes at")


def test_emptying_asks_first_and_keeps_the_topic_and_its_offsets(broker, visitor, topic, send):
    send(b"a", b"b")
    address = f"/topics/{topic}/empty"
    assert address == visitor.get(f"/topics/{topic}/partitions").link("Empty")
    assert f"Empty {topic}?" in visitor.get(address, confirmed=1).text
    assert 403 == visitor.post(address, confirmed=1).status
    assert 2 == len(broker.records(topic))

    done = visitor.follow(visitor.post(address, **hidden_fields(visitor.get(address)), confirmed=1))

    assert (True, []) == (f"Emptied {topic}." in done.text, broker.records(topic))
    send(b"c")
    assert [2] == [record.offset for record in broker.records(topic)]
    run_command_of(done)
    assert [] == broker.records(topic)


def test_emptying_deletes_only_the_records_that_the_question_counted(broker, visitor, topic):
    name = broker.create_topic(f"{topic}-wide", 3)
    address = f"/topics/{name}/empty"
    for partition in 0, 1:
        broker.produce(name, "counted", partition=partition)
    form = hidden_fields(visitor.get(address))
    for partition in 1, 2:
        broker.produce(name, "late", partition=partition)

    for ends in "", "[1]", "[-1,-1,-1]":
        assert (
            "It has about 4 records"
            in visitor.post(address, **form | {"counted_ends": ends}, confirmed=1).text
        )
    done = visitor.follow(visitor.post(address, **form, confirmed=1))

    assert f"Emptied {name}, except for about 2 records that arrived after the question." in done.text
    assert [b"late"] * 2 == [record.value for record in broker.records(name)]


def test_emptying_succeeds_if_more_than_the_counted_records_are_already_gone(broker, running, visitor, topic):
    other = Visitor.with_link(running.link)
    address = f"/topics/{topic}/empty"
    form = hidden_fields(visitor.get(address))
    broker.produce(topic, "deleted by somebody else")
    other.post(address, **hidden_fields(other.get(address)), confirmed=1)
    broker.produce(topic, "late")

    assert "except for about 1 record " in visitor.follow(visitor.post(address, **form, confirmed=1)).text
    assert [b"late"] == [record.value for record in broker.records(topic)]


def test_a_topic_is_not_reported_as_emptied_while_a_later_partition_has_no_leader():
    limits = PATIENT | {"console.clusters:SHORT_WAIT_SECONDS": 0.2}
    with FaultyBroker() as faulty, console(faulty.bootstrap_servers, limits=limits) as running:
        faulty.create_topic("t", 2)
        for partition in 0, 1:
            faulty.produce("t", "a", partition=partition)
        planned = faulty.error("ListOffsets", "LEADER_NOT_AVAILABLE", topic="t", partition=1, times=None)

        page = Visitor.with_link(running.link).submit("/topics/t/empty", confirmed=1)

        planned.cancel()
        assert "record was deleted: partition 1 of t has no reachable leader" in page.text
        assert 2 == len(faulty.records("t"))


def test_emptying_a_mirrors_copy_names_the_promotion(broker, visitor):
    mark = MirrorMark(TopicState.FOLLOWING, "old", "A" * 22, "")
    broker.create_topic("copied", config={MIRROR_SOURCE: str(mark)})

    page = visitor.get("/topics/copied/empty")

    broker.delete_topic("copied")
    assert (400, True) == (page.status, "read-only copy. Promote the topic before you delete" in page.text)


def test_emptying_a_compacted_topic_names_the_fix(broker, visitor, topic, send):
    visitor.submit(f"/topics/{topic}/configure", config="cleanup.policy", value="compact", confirmed=1)
    send(b"v", key=b"k")

    for page in visitor.get(f"/topics/{topic}/empty"), visitor.submit(f"/topics/{topic}/empty", confirmed=1):
        assert (400, True) == (page.status, "Add delete to its cleanup.policy" in page.text)
    assert 1 == len(broker.records(topic))


def test_an_internal_topic_is_not_emptied(clerk):
    assert (
        "the brokers store group or transaction state"
        in clerk.submit("/topics/__consumer_offsets/empty", confirmed=1).text
    )


def test_every_config_has_its_explanation(visitor, topic):
    body = visitor.get(f"/topics/{topic}/configs").body.decode()

    assert 20 < body.count('class="config"') == body.count('class="meaning"')


def test_a_name_breaks_after_its_separators_and_stays_text():
    assert "&lt;b&gt;.<wbr>a__<wbr>b&amp;" == breakable("<b>.a__b&")

"""Consumers without a rack that fetch from a broker that is not the leader.

A follower returns the records that it has. In all other cases, an error sends the consumer to the leader.
"""

import pytest

from kbroker.errors import ErrorCode
from tests.sim.client import records_in
from tests.sim.damaged import fill, flip
from tests.sim.replicated import create, move, replica, until_in_sync, write
from tests.sim.transactional import SimProducer
from tests.support.raw_client import fetch_request

REFUSED = ErrorCode.NOT_LEADER_OR_FOLLOWER


@pytest.fixture
def follower(sim):
    """Broker 2 follows a partition with the offsets 1 and 2."""
    create(sim)
    for value in (b"deleted", b"a", b"b"):
        write(sim, value)
    sim.wait(sim.client.delete_records("t", 0, 1))
    sim.until(lambda: (1, 3) == (replica(sim[2]).start, replica(sim[2]).high_watermark))
    return sim[2]


def read(sim, broker, offset, *, version=12, last_fetched_epoch=-1, **fields):
    """Return the values or the error. The response must come without a wait."""
    request = fetch_request("t", offset, max_wait_ms=30_000, **fields)
    request.topics[0].partitions[0].last_fetched_epoch = last_fetched_epoch
    part = sim.wait(sim.client.ask(broker, request, version), 1).responses[0].partitions[0]
    return part.error_code or [each.value for each in records_in(part.records)]


def test_a_follower_returns_its_records_from_version_11_on(sim, follower):
    assert [REFUSED, [b"a", b"b"]] == [read(sim, follower, 1, version=each) for each in (10, 11)]


def test_a_follower_leaves_offsets_below_its_start_at_its_end_and_beyond_to_the_leader(sim, follower):
    assert [REFUSED, [b"b"], REFUSED, REFUSED] == [read(sim, follower, offset) for offset in (0, 2, 3, 4)]


def test_a_reader_that_names_an_epoch_never_gets_a_followers_watermark(sim, follower):
    epoch = replica(follower).leader_epoch

    assert REFUSED == read(sim, follower, 1, current_leader_epoch=epoch)
    assert REFUSED == read(sim, follower, 1, last_fetched_epoch=epoch)


def test_a_follower_refuses_read_committed_at_its_last_stable_offset(sim, follower):
    producer = sim.wait(SimProducer(sim.client, "id").init())
    sim.wait(producer.send("t", 0, b"open"))
    sim.until(lambda: replica(follower).high_watermark == 4)

    assert [b"open"] == read(sim, follower, 3)
    assert [[b"b"], REFUSED] == [read(sim, follower, offset, isolation_level=1) for offset in (2, 3)]


def test_a_follower_outside_the_in_sync_set_refuses(sim, follower):
    follower.threads.pools["sync"].work.hold()
    write(sim, b"c")
    until_in_sync(sim, [0, 1])
    sim.until(lambda: not replica(follower).following.in_sync)

    assert REFUSED == read(sim, follower, 1)


def test_only_a_follower_sends_the_error_for_a_damaged_batch_to_a_stock_client(sim):
    fill(sim)
    for broker in sim[0], sim[2]:
        flip(broker, 5)
        replica(broker).log.mark_damaged()

    assert ErrorCode.KAFKA_STORAGE_ERROR == read(sim, sim[2], 5, rack_id="near", min_bytes=0)
    assert [] == read(sim, sim[0], 5, min_bytes=0)


def test_a_follower_without_a_lease_refuses(sim, follower):
    for other in sim.others(follower):
        other.kill()
    sim.until(lambda: not follower.node.partitions.has_lease())

    assert (True, REFUSED) == (replica(follower).following.in_sync, read(sim, follower, 1))


@pytest.mark.quick
@pytest.mark.parametrize(
    ("change", "error"), [("deleted", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION), ("moved", REFUSED)]
)
def test_an_idle_fetch_session_learns_that_its_partition_is_gone(sim, change, error):
    create(sim, replicas=[0])
    write(sim, b"already read")
    opening = fetch_request("t", 1, session_epoch=0, current_leader_epoch=0)
    session_id = sim.wait(sim.client.ask(sim[0], opening, 12)).session_id
    if change == "deleted":
        sim.wait(sim.client.delete_topic("t"))
    else:
        move(sim, 1)
    sim.run(2)

    polling = fetch_request("t", session_id=session_id, session_epoch=1, max_wait_ms=500)
    polling.topics = []
    response = sim.wait(sim.client.ask(sim[0], polling, 12))

    assert (ErrorCode.NONE, session_id) == (response.error_code, response.session_id)
    assert [error] == [each.error_code for topic in response.responses for each in topic.partitions]

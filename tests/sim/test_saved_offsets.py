"""The offsets of deleted topics and groups reach every broker, so that they survive the loss of their coordinator."""

import pytest

from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.groups.trash.copies import KEEP_OFFSETS, WAIT_SECONDS
from kbroker.protocol.messages.groups import DeleteGroupsRequest
from kbroker.protocol.messages.topics import DeleteTopicsRequest
from kbroker.protocol.messages.trash_offsets import PurgeDeletedGroupsRequest, PurgedGroup
from tests.sim.cluster import SimCluster
from tests.support.saved_offsets import deleted_groups_at, saved_at

FILE = "trash/group-offsets"


@pytest.fixture
def sim():
    with SimCluster(3, options={"kbroker.trash.keep.ms": "86400000"}) as cluster:
        cluster.start()
        yield cluster
        print(cluster.log)


@pytest.fixture
def coordinator(sim):
    """The coordinator of the group g, which has offset 5 in the topic t."""
    sim.wait(sim.client.create_topic("t", 1, 3))
    sim.wait(sim.client.commit("g", "t", 0, 5))
    sim.until(lambda: all(len(each.isr) == 3 for each in sim.newest.state.topics[GROUPS_TOPIC].partitions))
    return sim.wait(sim.client.coordinator("g"))


def asker(sim):
    return lambda node, request: sim.client.ask(sim[node], request)


def delete(sim, at, *names):
    topic_id = at.state.topics["t"].id
    response = sim.wait(
        sim.client.ask(at, DeleteTopicsRequest(topic_names=list(names), timeout_ms=20_000), 5)
    )
    assert [0] * len(names) == [each.error_code for each in response.responses]
    return topic_id


def saved(sim, brokers, topic_id):
    found = sim.wait(saved_at([each.id for each in brokers], asker(sim), topic_id))
    return {group: rows[0].offset for group, rows in found.groups.items()}, found.missing


def await_failover(sim, broker):
    others = sim.others(broker)
    sim.until(lambda: all(broker.node_id not in each.state.unfenced for each in others))
    sim.run(2)


def test_the_offsets_survive_the_loss_of_their_coordinator(sim, coordinator):
    topic_id = delete(sim, coordinator, "t")
    sim.until(lambda: not coordinator.node.services.groups.fetch("g", None).offsets)

    coordinator.kill()
    await_failover(sim, coordinator)

    assert ({"g": 5}, []) == saved(sim, sim.others(coordinator), topic_id)


def test_a_partition_whose_coordinator_does_not_answer_is_not_taken_for_empty(sim, coordinator):
    topic_id = delete(sim, coordinator, "t")
    sim.run(1)

    groups, [reason] = saved(sim, sim.others(coordinator), topic_id)

    assert {"g": 5} == groups
    assert reason.startswith("no coordinator is available")


@pytest.mark.parametrize("operation", ["append", "sync", "rename"])
def test_the_next_coordinator_saves_what_the_former_had_not_finished(sim, coordinator, operation):
    coordinator.power_cut_at(lambda what, path: what == operation and FILE in path)

    topic_id = delete(sim, sim.others(coordinator)[0], "t")
    await_failover(sim, coordinator)

    assert ({"g": 5}, []) == saved(sim, sim.others(coordinator), topic_id)


def test_the_next_coordinator_saves_the_offsets_if_the_former_was_down_at_the_deletion(sim, coordinator):
    coordinator.kill()
    others = sim.others(coordinator)
    topic_id = delete(sim, others[0], "t")
    await_failover(sim, coordinator)
    sim.wait(sim.client.create_topic("t", 1, 2))
    sim.wait(sim.client.commit("g", "t", 0, 1))
    assert ({"g": 5}, []) == saved(sim, others, topic_id)

    sim.start(coordinator)
    sim.run(5)

    assert {"g": 5} == saved(sim, [coordinator], topic_id)[0], "the returning broker gets its copy"


def test_the_tombstones_wait_for_the_other_brokers_but_not_for_long(sim, coordinator):
    slow = sim.others(coordinator)[0]
    slow.node.services.groups.trash.kept.flush = lambda done: None

    def is_removed():
        return not coordinator.node.services.groups.fetch("g", None).offsets

    delete(sim, coordinator, "t")
    sim.run(WAIT_SECONDS / 2)
    assert not is_removed()
    sim.run(WAIT_SECONDS)
    assert is_removed()


def test_the_tombstones_wait_for_a_second_copy_if_the_first_calls_fail(sim, coordinator):
    calls, failures = coordinator.node.services.groups.trash._copies._calls, []
    call = calls.call

    def fail_twice(to, method, request, done):
        if method is KEEP_OFFSETS and len(failures) < 4:
            failures.append(to)
            return done(None)
        return call(to, method, request, done)

    calls.call = fail_twice
    topic_id = delete(sim, coordinator, "t")
    sim.until(lambda: not coordinator.node.services.groups.fetch("g", None).offsets)
    coordinator.kill()
    await_failover(sim, coordinator)

    assert 4 == len(failures)
    assert ({"g": 5}, []) == saved(sim, sim.others(coordinator), topic_id)


@pytest.mark.parametrize("requests", [[[GROUPS_TOPIC, "t"]], [["t"], [GROUPS_TOPIC]]])
def test_the_offsets_survive_the_deletion_of_the_offsets_topic_and_the_loss_of_a_broker(
    sim, coordinator, requests
):
    topic_id = coordinator.state.topics["t"].id
    for names in requests:
        sim.wait(sim.client.ask(coordinator, DeleteTopicsRequest(topic_names=names, timeout_ms=20_000), 5))
    sim.run(1)

    coordinator.kill()
    await_failover(sim, coordinator)

    assert ({"g": 5}, []) == saved(sim, sim.others(coordinator), topic_id)


def test_offsets_that_one_broker_has_dropped_are_complete_at_the_others(sim, coordinator):
    topic_id = delete(sim, coordinator, "t")
    sim.run(1)

    for item in list(coordinator.node.services.directory.trash.offsets.items()):
        item.drop()

    assert ({"g": 5}, []) == saved(sim, sim.brokers, topic_id)


def test_a_restarted_broker_sends_its_copies_to_a_broker_that_has_missed_them(sim, coordinator):
    absent = sim.others(coordinator)[0]
    absent.kill()
    await_failover(sim, absent)
    topic_id = delete(sim, coordinator, "t")
    sim.run(1)
    coordinator.kill()

    sim.start(absent)
    sim.run(3)
    assert {} == saved(sim, [absent], topic_id)[0]
    sim.start(coordinator)
    sim.run(3)

    assert {"g": 5} == saved(sim, [absent], topic_id)[0]


def test_a_broker_that_was_down_at_the_purge_of_a_group_obeys_it(sim, coordinator):
    response = sim.wait(sim.client.ask(coordinator, DeleteGroupsRequest(groups_names=["g"])))
    assert 0 == response.results[0].error_code
    coordinator.kill()
    await_failover(sim, coordinator)
    others = sim.others(coordinator)
    assert ["g"] == [each.name for each in sim.wait(deleted_groups_at([others[0].id], asker(sim)))]
    assert coordinator.files(FILE)

    sim.wait(sim.client.ask(others[0], PurgeDeletedGroupsRequest(groups=[PurgedGroup(group_id="g")])))
    sim.start(coordinator)
    sim.run(3)

    assert [] == sim.wait(deleted_groups_at([each.id for each in sim.brokers], asker(sim)))
    assert [[]] * 3 == [each.files(FILE) for each in sim.brokers]

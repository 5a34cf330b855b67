"""Brokers that join by a seed, one broker that grows to three, and directories that return at the wrong time."""

import itertools

import pytest

from kbroker.cluster import commands as c
from kbroker.errors import StartError
from kbroker.peers.links import Links
from kbroker.protocol.messages.topics import CreatableTopic, CreateTopicsRequest
from tests.sim.broker import PORT, host_of
from tests.sim.cluster import SimCluster
from tests.sim.world.bucket import URL

OPEN = {"kbroker.cluster.open": "true"}


def seed_of(broker):
    return {"kbroker.cluster.voters": "", "kbroker.cluster.seed": f"{broker.ip}:{PORT}"}


def join(sim, through):
    sim.start(broker := sim.add_broker(seed_of(through)))
    return broker


def voters(broker):
    return broker.node.cluster.committed_voters


def write(sim, value):
    sim.wait(sim.client.produce("t", 0, value))


def remove(sim, broker):
    """Take a broker out of the cluster for good, and wait until another votes in its place."""
    sim.stop(broker)
    sim.until(lambda: broker.id not in sim.newest.state.unfenced)
    sim.propose(sim.newest, c.UnregisterBroker(broker.id))
    sim.until(lambda: broker.id not in voters(sim.newest) and len(voters(sim.newest)) == 3, 200)


def leaders_among(brokers):
    """Return a set that collects the ids of those brokers that are the controller at any time from now on."""
    found = set()
    for broker in brokers:
        broker.observers.append(
            lambda each: each.opened and each.node.cluster.leader == each.id and found.add(each.id)
        )
    return found


@pytest.fixture
def single():
    """One broker with one record, started without options for a cluster."""
    with SimCluster(1, voters=0) as sim:
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[[0]]))
        write(sim, b"alone")
        yield sim
        print(sim.log)


def open_up(sim):
    sim.stop(sim[0])
    sim[0].options |= OPEN
    sim.start()


def grow(sim):
    join(sim, join(sim, sim[0]))
    sim.until(lambda: all(voters(each) == (0, 1, 2) for each in sim.brokers))


def test_a_broker_joins_through_a_member_without_a_vote(sim):
    last = join(sim, join(sim, sim[1]))

    assert {0, 1, 2} <= set(last.node.membership.links.connected)
    assert [0, 1, 2, 3, 4] == list(last.state.unfenced)


def test_an_empty_founder_waits_for_a_stopped_broker_that_must_answer_first(single):
    sim = single
    sim[0].options["kbroker.cluster.founding.brokers"] = "1"
    open_up(sim)
    member = join(sim, sim[0])
    sim.stop(member)
    sim.stop(sim[0])
    sim[0].wipe()
    sim[0].options["kbroker.cluster.founding.brokers"] = "2"

    sim[0].start()
    sim.run(10)
    assert "a new cluster cannot be formed without broker 1" in sim[0].lines("waiting for the cluster")[-1]
    member.start()
    sim.run(30)

    assert not sim[0].serving
    assert "kbroker recover" in sim[0].lines("waiting for the cluster")[-1]


def test_a_cluster_is_founded_once_all_brokers_that_must_answer_have_started():
    with SimCluster(4, voters=0) as sim:
        for broker in sim.brokers:
            broker.options |= seed_of(sim[0]) | OPEN
            broker.options |= {"kbroker.cluster.voter.count": "3", "kbroker.cluster.founding.brokers": "4"}
        for broker in sim.brokers[:3]:
            broker.start()
        sim.run(10)
        assert [] == sim[0].lines("cluster formed")

        sim[3].start()

        sim.until(lambda: all(each.serving for each in sim.brokers))


def test_default_replicas_follow_the_number_of_brokers(single):
    def replicas_of_new(topic):
        request = CreateTopicsRequest(
            topics=[CreatableTopic(name=topic, num_partitions=1, replication_factor=-1)], timeout_ms=5000
        )
        return sim.wait(sim.client.ask(sim[0], request)).topics[0].replication_factor

    sim = single
    sim[0].options |= {"kbroker.default.replication.factor.max": "3", "default.replication.factor": "2"}
    open_up(sim)
    assert 1 == replicas_of_new("alone")

    grow(sim)
    join(sim, sim[0])

    assert 3 == replicas_of_new("together")


def test_a_broker_with_only_a_seed_founds_nothing_and_says_what_it_lacks():
    with SimCluster(2, voters=0) as sim:
        sim[1].options |= seed_of(sim[0])

        sim[1].start()
        sim.run(6)

        [line] = sim[1].lines("waiting for the cluster")
        assert "Check that --seed points to" in line
        assert f"{sim[0].ip}:{PORT}" in line


@pytest.mark.parametrize("options", [{}, {"kbroker.cluster.voter.count": "1"}])
def test_a_single_broker_that_is_not_open_admits_nobody(single, options):
    sim = single
    sim.stop(sim[0])
    sim[0].options |= options
    sim.start()

    sim.add_broker(seed_of(sim[0])).start()
    sim.run(6)

    assert ([0], False) == (list(sim[0].state.brokers), sim[1].serving)
    assert "kbroker.cluster.open=true" in sim[1].lines("waiting for the cluster")[0]
    assert sim[0].lines("accepts other brokers only with kbroker.cluster.open=true")


def test_an_open_broker_grows_to_three_voters_without_a_restart(single):
    sim = single
    open_up(sim)
    process = sim[0].process

    grow(sim)
    write(sim, b"together")

    assert (process, [b"alone", b"together"]) == (sim[0].process, sim.wait(sim.client.values("t")))
    sim[0].kill()
    sim.until(lambda: 0 not in sim[1].state.unfenced)


def test_an_open_broker_runs_alone_again_unless_another_has_joined(single):
    sim = single
    open_up(sim)
    write(sim, b"open")
    sim.stop(sim[0])
    del sim[0].options["kbroker.cluster.open"]

    sim.start()

    assert [b"alone", b"open"] == sim.wait(sim.client.values("t"))
    open_up(sim)
    join(sim, sim[0])
    sim.stop(sim[0])
    del sim[0].options["kbroker.cluster.open"]
    with pytest.raises(StartError, match=r"kbroker\.cluster\.open=true as before"):
        sim.start(sim[0])


@pytest.mark.parametrize("copied", ["before it was open", "while it ran", "after a stop"])
def test_a_copy_from_the_time_alone_never_leads_while_a_member_is_reachable(single, copied):
    sim, copies = single, {}
    copies["before it was open"] = sim[0].copy_disk()
    open_up(sim)
    sim.stop(sim[0])
    copies["after a stop"] = sim[0].copy_disk()
    sim.start()
    copies["while it ran"] = sim[0].copy_disk()
    grow(sim)
    for broker in sim.brokers:  # the members forget what broker 0 has acknowledged
        broker.kill()
    sim.start(sim[1], sim[2])
    sim.run(3)
    sim[0].restore(copies[copied])
    leaders = leaders_among([sim[0]])

    with pytest.raises(StartError, match=r"[Rr]emove that folder"):
        sim.start(sim[0])

    assert (set(), True, True) == (leaders, sim[1].serving, sim[2].serving)
    sim[0].remove("cluster")
    sim.start()
    assert [b"alone"] == sim.wait(sim.client.values("t"))


@pytest.mark.parametrize("was_open", [False, True])
def test_a_copy_that_has_led_out_of_reach_ends_when_it_meets_a_member(single, was_open):
    sim = single
    copy = sim[0].copy_disk()
    open_up(sim)
    copy = sim[0].copy_disk() if was_open else copy
    grow(sim)
    sim[0].kill()
    sim.until(lambda: 0 not in sim[1].state.unfenced)
    sim[1].pause()
    sim[2].pause()
    sim[0].restore(copy)
    sim.start(sim[0])

    sim[1].resume()
    sim[2].resume()
    sim.until(lambda: not sim[0].running)

    assert "remove that folder" in str(sim[0].error).lower()
    sim.wait(sim.client.create_topic("afterwards", replicas=[[1, 2]]))


def test_an_open_broker_that_returns_empty_joins_its_cluster(single):
    sim = single
    open_up(sim)
    grow(sim)
    sim[0].kill()
    sim[0].wipe()
    sim.run(3)

    sim.start()

    assert ["t"] == list(sim[0].state.topics)


def found_anew(sim):
    """Grow to three, stop all, and let the open broker start first on an empty disk."""
    open_up(sim)
    grow(sim)
    for broker in sim.brokers:
        broker.kill()
    sim[0].wipe()
    sim.start(sim[0])


@pytest.mark.parametrize("same_id", [False, True], ids=["a new cluster id", "a configured one"])
def test_an_open_broker_that_has_founded_an_empty_cluster_gives_way_to_its_members(single, same_id):
    sim, cluster_id = single, single[0].state.cluster_id
    if same_id:
        sim[0].options["kbroker.cluster.id"] = cluster_id
    found_anew(sim)
    sim.run(0.1)  # a founder refuses a call while it has an entry to apply
    process = sim[0].process

    sim.start()
    sim.until(lambda: sim[0].serving and "t" in sim[0].state.topics, 10)

    assert (process, cluster_id) == (sim[0].process, sim[0].state.cluster_id)
    assert [] == sim[1].lines("link between brokers refused")


def test_a_power_cut_at_any_step_of_giving_way_leaves_a_broker_that_joins(single):
    sim = single
    found_anew(sim)
    sim[0].kill()
    founded = sim[0].copy_disk()
    sim.start(sim[1], sim[2])

    for step in itertools.count():
        sim[0].restore(founded)
        steps = itertools.count()
        sim[0].power_cut_at(
            lambda _, path, steps=steps, step=step: (
                (bool(sim[0].files("cluster/gave.way")) or path.endswith("gave.way")) and next(steps) == step
            )
        )
        sim[0].start()
        sim.until(lambda: not sim[0].running or (sim[0].serving and "t" in sim[0].state.topics))
        if sim[0].running:
            break
        sim[0].start()
        sim.until(lambda: sim[0].serving and "t" in sim[0].state.topics)
        sim[0].kill()

    assert step > 5


def test_an_open_broker_that_has_stored_records_meanwhile_stops_and_keeps_them(single):
    sim = single
    found_anew(sim)
    sim.wait(sim.client.create_topic("t", replicas=[[0]], at=sim[0]))
    sim.wait(sim.client.produce("t", 0, b"astray", at=sim[0]))

    sim[1].start()
    sim[2].start()
    sim.until(lambda: not sim[0].running, 5)

    assert "start it on an empty data directory so that it joins" in str(sim[0].error)
    with pytest.raises(StartError, match="has stored data in it"):
        sim.start(sim[0])
    sim.move(sim[0], port=PORT + 1)
    sim.start(sim[0])
    assert {0: b"astray"} == sim[0].records("t", 0)


def run_alone_and_open_again(sim):
    del sim[0].options["kbroker.cluster.open"]
    sim.start(sim[0])
    sim.stop(sim[0])
    sim[0].options |= OPEN
    sim.start(sim[0])


@pytest.mark.parametrize("times", [1, 2])
def test_the_disk_of_a_removed_broker_does_not_stop_a_broker_that_ran_alone_since(single, times):
    sim = single
    open_up(sim)
    sim.stop(removed := join(sim, sim[0]))
    sim.propose(sim[0], c.UnregisterBroker(removed.id))
    for _ in range(times):
        sim.stop(sim[0])
        run_alone_and_open_again(sim)

    removed.start()
    sim.run(5)

    assert (True, False) == (sim[0].serving, removed.serving)
    assert "with empty data directories" in removed.lines("link between brokers refused")[0]
    sim.stop(removed)
    removed.wipe()
    sim.start(removed)
    assert [b"alone"] == sim.wait(sim.client.values("t"))


def test_an_old_copy_that_ran_alone_stops_when_a_later_member_calls(single):
    sim = single
    open_up(sim)
    copy = sim[0].copy_disk()
    sim.stop(member := join(sim, sim[0]))
    sim[0].kill()
    sim[0].restore(copy)
    run_alone_and_open_again(sim)

    member.start()
    sim.until(lambda: not sim[0].running, 5)

    assert "do not delete anything. Stop broker 1, and restart this broker" in str(sim[0].error)
    sim.stop(member)
    sim.start(sim[0])
    assert [b"alone"] == sim.wait(sim.client.values("t"))


@pytest.mark.parametrize("has_topic", [True, False], ids=["with records", "empty"])
def test_an_open_broker_that_gets_the_ip_address_of_another_clusters_broker_0_stays(has_topic):
    """Pods get the addresses of pods that have ended, and members call a missing broker where they saw it last."""
    with SimCluster(3, named=True) as sim:
        sim.start()
        stranger = sim.add_broker(OPEN | {"node.id": "0", "kbroker.cluster.voters": ""})
        sim.start(stranger)
        cluster_id = stranger.state.cluster_id
        if has_topic:
            sim.wait(sim.client.create_topic("own", replicas=[[0]], at=stranger))
        sim.stop(stranger, sim[0])
        stranger.ip, sim.network.names[host_of(0)] = sim[0].ip, []
        stranger.options["listeners"] = sim[0].options["listeners"]

        stranger.start()
        sim.run(10)

        assert (None, True, cluster_id) == (stranger.error, stranger.serving, stranger.state.cluster_id)
        assert "belongs to cluster" in stranger.lines("link between brokers refused")[0]


def test_a_restored_open_broker_and_the_members_of_its_source_do_not_stop_each_other():
    with SimCluster(3, options={"kbroker.bucket.url": URL, "kbroker.bucket.interval.ms": "500"}) as sim:
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[[0, 1, 2]]))
        sim.run(2)
        for broker in sim.brokers:
            broker.kill()
        sim[0].wipe()
        sim[0].options |= OPEN | {
            "kbroker.cluster.voters": "",
            "kbroker.restore.url": URL,
            "kbroker.bucket.url": "",
        }
        sim.start(sim[0])

        sim.start()
        sim.run(5)

        assert [True] * 3 == [each.serving for each in sim.brokers]


@pytest.mark.parametrize("zero", ["runs", "is stopped", "is stopped, and the members do not check the id"])
def test_a_broker_without_an_id_takes_the_place_of_broker_0_only_when_it_is_told_to(sim, zero, monkeypatch):
    registered = sim[1].state.brokers[0].directory
    if zero != "runs":
        sim.stop(sim[0])
    if "do not check" in zero:
        monkeypatch.setattr(Links, "join_unnamed", lambda *_: None)
    newcomer = sim.add_broker(seed_of(sim[1]))
    del newcomer.options["node.id"]

    with pytest.raises(StartError, match=r"--set node\.id=0 to replace that broker"):
        sim.start(newcomer)

    assert registered == sim[1].state.brokers[0].directory
    sim[0].kill()
    newcomer.options["node.id"] = "0"
    sim.start(newcomer)


def test_a_starting_member_that_calls_a_broker_without_an_id_refuses_it_and_goes_on(sim):
    sim.stop()
    sim[0].wipe()
    sim[0].options |= seed_of(sim[2])
    del sim[0].options["node.id"]
    sim[0].start()

    sim[1].start()
    sim.run(3)

    assert None is sim[1].error
    sim.start(sim[2])
    sim.until(lambda: sim[1].serving and not sim[0].running, 10)
    assert "--set node.id=0 to replace that broker" in str(sim[0].error)


def test_broker_0_needs_no_id_on_its_own_directory_or_where_the_id_is_free():
    with SimCluster(2, voters=0) as sim:
        sim[1].options |= OPEN
        sim[0].options |= seed_of(sim[1])
        del sim[0].options["node.id"]
        sim.start()

        sim.stop(sim[0])
        sim.start()
        sim.stop(sim[0])
        sim[0].remove("cluster")
        sim.start()

        assert [0, 1] == list(sim[0].state.unfenced)


def test_a_broker_that_knows_only_former_voters_finds_the_cluster(sim):
    sleeper = join(sim, sim[0])
    sim.stop(sleeper)
    for founder in sim.brokers[:3]:
        join(sim, founder)
        remove(sim, founder)

    sim.start(sleeper)

    assert (4, 5, 6) == voters(sleeper)


@pytest.mark.parametrize(
    "elections", [0, 1, 3], ids=["in a later term", "in the same term", "in an earlier term"]
)
def test_an_old_copy_and_a_former_voter_that_have_elected_a_controller_both_end_and_name_the_cure(
    sim, elections
):
    sim.wait(sim.client.create_topic("t", replicas=[[0, 1, 2]]))
    write(sim, b"a")
    sim.stop(sim[0])
    copy = sim[0].copy_disk()
    sim[1].kill()
    sim.start(sim[0])
    cluster = [sim[2], join(sim, sim[2]), join(sim, sim[2])]
    sim.until(lambda: 1 not in voters(sim[2]) and len(voters(sim[2])) == 3, 200)
    for _ in range(elections):
        sim.stop(controller := sim.controller())
        sim.start(controller)
    sim[0].kill()
    sim[0].restore(copy)
    sim.isolate(sim[0], sim[1])
    sim.start(sim[0], sim[1])
    sim.run(10)

    sim.heal()
    sim.until(lambda: not sim[0].running and not sim[1].running, 30)

    assert [None] * 3 == [each.error for each in cluster]
    for broker in sim[0], sim[1]:
        assert "directory. If no client has, remove that folder so that this broker joins" in str(
            broker.error
        )
        broker.remove("cluster")
    sim.start()
    assert [b"a"] == sim.wait(sim.client.values("t"))


def test_a_removed_founder_that_returns_with_its_directory_has_no_vote_and_says_so(sim):
    join(sim, sim[0])
    remove(sim, sim[0])
    leaders = leaders_among([sim[0]])

    sim.start(sim[0])

    assert (set(), (1, 2, 3)) == (leaders, voters(sim[0]))
    assert "kbroker cluster remove 0" in sim[0].lines("broker was removed from the cluster")[0]


def test_a_seed_of_another_cluster_takes_no_member_and_names_the_fix(single):
    sim = single
    open_up(sim)
    member = join(sim, sim[0])
    sim.start(other := sim.add_broker(OPEN))
    sim.stop(member)
    member.options |= seed_of(other)

    member.start()
    sim.until(lambda: member.serving or member.error)

    assert "correct --seed" in member.lines("link between brokers refused")[0]
    assert ([other.id], sim[0].state.cluster_id) == (list(other.state.brokers), member.state.cluster_id)

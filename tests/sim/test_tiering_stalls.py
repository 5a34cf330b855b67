"""Rule T20: a closed segment that is not sealed shows as a stall, whatever the cause."""

from kbroker.protocol.messages.own import DescribeTiersRequest
from tests.sim.backups import write
from tests.sim.tiered import archive_of, metric, numbered, offloaded, partition_of, tiered, tiers
from tests.sim.transactional import SimProducer
from tests.support.acls import AUTHORIZER, allow, creating


def test_an_idle_active_segment_is_no_stall():
    with tiered() as sim:
        offloaded(sim, *numbered(4))
        sim.run(10)

        found = tiers(sim)

        assert (3, 170, 510) == (found.local_start, found.local_bytes, found.remote_bytes)
        assert (0, 0, False) == (found.unsealed_bytes, found.unsealed_ms, found.is_stalled)


def test_the_wait_for_a_bucket_counts_from_the_roll_and_outlasts_a_restart():
    with tiered() as sim:
        write(sim, *numbered(3))
        sim.run(10)
        sim.store.faults["down"] = 1
        write(sim, *numbered(4))
        assert (1020, False) == (tiers(sim).unsealed_bytes, tiers(sim).is_stalled)
        sim.run(5)
        assert (5, True) == (metric(sim[0], "unsealed_seconds"), tiers(sim).is_stalled)

        sim[0].kill()
        sim.start()
        sim.client.disconnect()
        assert tiers(sim).is_stalled

        sim.store.faults.clear()
        sim.until(lambda: not metric(sim[0], "unsealed_bytes"))


def test_an_open_transaction_is_named_as_the_cause():
    with tiered() as sim:
        producer = sim.wait(SimProducer(sim.client, "open").init())
        sim.wait(producer.send("t", 0, b"undecided"))
        write(sim, *numbered(4))
        sim.run(5)

        assert "a transaction has been open since offset 0" in tiers(sim).reason


def test_the_wait_grows_without_a_controller():
    with tiered(3) as sim:
        sim.store.faults["down"] = 1
        write(sim, *numbered(4))
        sim[0].kill()
        sim[1].kill()
        sim.store.faults.clear()
        sim.run(10)

        assert 10 == metric(sim[2], "unsealed_seconds")


def test_an_archive_counts_at_its_leader_and_its_local_copy_at_each_replica():
    with tiered(3, configs={"local.retention.bytes": "-2"}) as sim:
        write(sim, *numbered(4))
        sim.until(lambda: archive_of(sim).end == 3)
        sim.run(1)

        assert [0, 0, 510] == [metric(each, "archived_bytes") for each in sim.brokers]
        assert [510] * 3 == [metric(each, "evictable_bytes") for each in sim.brokers]


def test_a_topic_whose_copying_is_disabled_does_not_stall():
    with tiered(configs={"local.retention.bytes": "-2", "remote.log.copy.disable": "true"}) as sim:
        write(sim, *numbered(4))
        sim.run(5)

        assert (2, 0) == (len(partition_of(sim).log.segments), tiers(sim).unsealed_ms)


def test_tiers_need_describe_on_their_topic_and_the_cause_of_a_stall_needs_it_on_the_cluster():
    def store(*acls):
        sim.wait(sim.client.call(creating(*acls), lambda response: response.results[0]))

    def described(topics):
        found = sim.wait(sim.client.ask(sim[0], DescribeTiersRequest(topics=topics))).topics
        return [(each.name, part.is_stalled, bool(part.reason)) for each in found for part in each.partitions]

    with tiered(options=AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}) as sim:
        sim.wait(sim.wait(SimProducer(sim.client, "open").init()).send("t", 0, b"undecided"))
        write(sim, *numbered(4))
        sim.run(5)
        assert [("t", True, True)] == described(None)

        store(allow("ALL", "TOPIC", "t", user="another"))
        assert ([], []) == (described(None), described(["t"]))

        store(allow("DESCRIBE", "TOPIC", "t", user="*"), allow("ALL", "CLUSTER", user="another"))
        assert [("t", True, False)] == described(["t"])

"""A topic that loses records: what running instances write back, and what a new one refuses."""

import asyncio
import json

import pytest

from kbroker.client.admin import topics_and_configs
from kbroker.protocol.messages.topics import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from kbroker.registry import changes, replay, store, upkeep
from kbroker.registry.errors import Refusal
from kbroker.registry.model import Content
from kbroker.registry.registration import Submission
from kbroker.schemas import Reference
from kbroker.testing import Cluster, FaultyBroker
from tests.registry.instances import TOPIC, instances
from tests.support.registry import Api, RegistryProcess, optional, record
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

ORDER, ORDER_2 = record("a"), record("a", optional("b"))
LIST = Content("AVRO", '{"type":"array","items":"Order"}', (Reference("Order", "orders", 1),))


@pytest.fixture
def broker():
    with FaultyBroker() as broker:
        yield broker


@pytest.fixture
async def start(broker):
    async with instances(broker) as start:
        yield start


async def configure(instance, **configs):
    setting = {name.replace("_", "."): str(value) for name, value in configs.items()}
    await topics_and_configs.alter_configs(
        instance.cluster, topics_and_configs.TOPIC, TOPIC, setting=setting, deleting=()
    )


async def config_of(instance, name):
    [config] = await topics_and_configs.describe_configs(
        instance.cluster, topics_and_configs.TOPIC, TOPIC, [name]
    )
    return config.value


async def delete_records(instance, below=-1):
    """Remove the oldest records, as retention does while the topic has the wrong policy."""
    await configure(instance, cleanup_policy="delete")
    topic = DeleteRecordsTopic(
        name=TOPIC, partitions=[DeleteRecordsPartition(partition_index=0, offset=below)]
    )
    response = await (await instance.cluster.any()).ask(
        DeleteRecordsRequest(topics=[topic], timeout_ms=60_000)
    )
    assert 0 == response.topics[0].partitions[0].error_code
    await configure(instance, cleanup_policy="compact")


def replace_topic(broker, kept):
    """Leave the topic with its first records, as a restore or an unclean election does."""
    records = broker.records(TOPIC)[:kept]
    broker.delete_topic(TOPIC)
    broker.create_topic(TOPIC, config={"cleanup.policy": "compact"})
    for each in records:
        broker.produce(TOPIC, each.value, key=each.key)


async def change(instance, function, *arguments, **options):
    await instance.store.catch_up()
    return await instance.store.write(lambda state: function(state, *arguments, **options))


async def purge(instance, subject):
    await instance.delete(subject)
    await instance.delete(subject, permanent=True)


async def contents(instance):
    state = await instance.store.catch_up()
    return sorted(state.all_versions()), state.config("orders"), state.mode("frozen"), state.highest_id


@pytest.mark.parametrize("loss", ["deleted", "emptied", "oldest", "newest"])
async def test_a_running_instance_writes_back_all_but_what_was_deleted_for_good(
    broker, start, monkeypatch, loss
):
    monkeypatch.setattr(replay, "REPAIR_BYTES_MAX", 500)
    running = await start()
    for subject, schema in (("orders", ORDER), ("soft", '"int"'), ("again", '"long"'), ("gone", '"bytes"')):
        await running.add(subject, schema)
    await running.register("lists", Submission(LIST))
    await running.delete("soft")
    await purge(running, "again")
    await running.add("again", '"float"')
    await change(running, changes.set_config, "orders", {"compatibilityLevel": "FULL"})
    await change(running, changes.set_mode, "frozen", "READONLY", force=False)
    await purge(running, "gone")
    before = await contents(running)

    if loss in ("emptied", "oldest"):
        await delete_records(running, -1 if loss == "emptied" else 4)
    else:
        replace_topic(broker, 0 if loss == "deleted" else 4)

    assert (before, 1) == (await contents(running), running.store.losses)
    fresh = await start()
    assert (before, (1, 7)) == (await contents(fresh), await fresh.add("new", '"double"'))


@pytest.mark.parametrize("again", ['"int"', '"long"'], ids=["with the same id", "with another"])
async def test_a_deletion_that_a_loss_brings_back_spares_a_subject_that_was_registered_anew(
    broker, start, again
):
    running = await start()
    await running.add("other", '"int"')
    await running.add("orders", '"int"')
    await purge(running, "orders")
    await running.add("orders", again)
    before = await running.live()

    replace_topic(broker, 3)  # it ends with the soft deletion

    assert before == await running.live() == await (await start()).live()


async def test_a_schema_that_was_deleted_for_good_stays_so_when_the_same_backup_returns_twice(broker, start):
    running = await start()
    await running.add("orders", '"int"')
    await purge(running, "orders")
    await running.add("orders", '"long"')

    for _ in range(2):
        replace_topic(broker, 1)

        assert ({("orders", 1): 2}, []) == (await running.live(), running.store.state.with_id(1))


async def test_a_config_or_a_mode_that_was_replaced_does_not_return_with_an_older_log(broker, start):
    running = await start()
    await change(running, changes.set_config, "orders", {"compatibilityLevel": "NONE"})
    await change(running, changes.set_mode, "frozen", "READONLY", force=False)
    await change(running, changes.set_config, "orders", {"compatibilityLevel": "FULL"})
    await change(running, changes.delete_mode, "frozen")
    before = await contents(running)

    replace_topic(broker, 2)

    assert before == await contents(running) == await contents(await start())


async def test_a_log_that_was_cut_and_has_grown_beyond_its_old_end_is_a_loss_too(broker, start):
    running = await start()
    await running.add("a", '"int"')
    await running.add("b", '"long"')
    replace_topic(broker, 1)
    other = await start()
    for level in ("FULL", "NONE"):
        await change(other, changes.set_config, None, {"compatibilityLevel": level})

    assert {("a", 1): 1, ("b", 1): 2} == await running.live() == await other.live()


@pytest.mark.parametrize("stale_is_first", [True, False])
async def test_an_instance_that_missed_a_deletion_does_not_undo_it(broker, start, stale_is_first):
    stale, current = await start(), await start()
    for subject, schema in (("gone", '"int"'), ("soft", '"long"'), ("kept", '"bytes"')):
        await stale.add(subject, schema)
    await purge(current, "gone")
    await current.delete("soft")

    broker.delete_topic(TOPIC)
    for instance in (stale, current) if stale_is_first else (current, stale):
        await instance.store.catch_up()

    fresh = await start()
    assert {("kept", 1): 3} == await fresh.live() == await stale.live()
    assert [0, 1] == [len(fresh.store.state.with_id(number)) for number in (1, 2)]


async def test_known_ids_stay_while_the_brokers_refuse_the_write_back_and_lose_the_topic_again(broker, start):
    running = await start()
    await running.add("a", '"int"')
    refusing = broker.error("Produce", "TOPIC_AUTHORIZATION_FAILED", times=None)

    for _ in range(2):
        broker.delete_topic(TOPIC)
        with pytest.raises(Refusal, match="cannot be written"):
            await running.store.catch_up()
        assert ['"int"'] == [each.content.text for each in running.store.state.with_id(1)]
    refusing.cancel()

    assert {("a", 1): 1} == await running.live() == await (await start()).live()


async def test_a_version_whose_number_was_taken_meanwhile_keeps_its_id_and_its_referrers(broker, start):
    running = await start()
    await running.add("orders", ORDER)
    await running.register("lists", Submission(LIST))
    broker.delete_topic(TOPIC)
    other = await start()
    await change(other, changes.set_id_floor, 100)
    await other.add("orders", ORDER_2)

    assert {("orders", 1): 101, ("lists", 1): 2} == await running.live()
    [moved], [referrer] = map((await start()).store.state.with_id, (1, 2))
    assert (ORDER, 2, True) == (moved.content.text, moved.number, moved.is_deleted)
    assert (Reference("Order", "orders", 2),) == referrer.content.references


async def test_a_start_after_a_loss_gives_out_no_new_id_until_it_has_a_floor(start):
    stopped = await start()
    await stopped.add("lost", '"int"')
    await stopped.add("left", '"long"')
    await stopped.add("gone", '"bytes"')
    await delete_records(stopped, 1)
    fresh = await start()
    await purge(fresh, "gone")

    assert (1, 2) == await fresh.add("copy", '"long"')
    with pytest.raises(Refusal, match="kbroker schema id-floor"):
        await (await start()).add("new", '"float"')
    assert 50 == await change(fresh, changes.set_id_floor, 50)
    assert (1, 51) == await (await start()).add("new", '"float"')

    await delete_records(stopped)
    with pytest.raises(Refusal, match="has lost records"):
        await (await start()).add("newer", '"double"')


async def test_an_instance_that_never_read_the_lost_records_names_no_floor_and_the_doubt_outlives_the_topic(
    broker, start
):
    away, busy = await start(), await start()
    await away.add("a", '"int"')
    await busy.add("b", '"long"')
    await delete_records(busy)

    assert {("a", 1): 1} == await away.live()
    broker.delete_topic(TOPIC)
    await away.store.catch_up()
    assert (await start()).store.state.needs_floor


async def test_a_follower_notices_an_emptied_topic_and_its_policy_without_a_request(
    broker, start, monkeypatch
):
    monkeypatch.setattr(store, "FOLLOW_SECONDS", 0.01)
    running = await start()
    await running.add("a", '"int"')
    await delete_records(running)
    await configure(running, cleanup_policy="delete")

    following = asyncio.create_task(running.store.follow())
    await asyncio.to_thread(
        eventually, lambda: any(b"floor" in each.key for each in broker.records(TOPIC)), "the write-back"
    )
    following.cancel()

    assert (1, 2) == await (await start()).add("b", '"long"')


async def test_a_config_that_may_not_be_altered_is_counted_and_not_asked_for_again(broker, start):
    running = await start()
    await configure(running, cleanup_policy="delete")
    broker.error("IncrementalAlterConfigs", "TOPIC_AUTHORIZATION_FAILED")

    for _ in range(2):
        await running.store.topic.keep_up()

    assert (1, "delete") == (running.store.topic.fault_count, await config_of(running, "cleanup.policy"))
    assert (1, 1) == await running.add("a", '"int"')


@pytest.mark.parametrize(
    ("brokers", "replicas", "in_sync", "fixes"),
    [
        (1, 1, 1, []),
        (3, 1, 1, ["kbroker topic alter t --replication-factor 3"]),
        (3, 3, 2, []),
        (3, 3, 3, ["kbroker config set topic t min.insync.replicas=2"]),
    ],
)
def test_a_topic_of_one_broker_follows_the_clusters_growth(brokers, replicas, in_sync, fixes):
    faults = upkeep.faults_of("t", upkeep.configs_for(1), brokers=brokers, replicas=replicas, in_sync=in_sync)

    assert fixes == [each.fix for each in faults]


async def test_the_controller_may_add_replicas_to_a_topic_that_a_registry_has_created(broker):
    async with instances(broker, "schemas") as start:
        await start()

    assert broker.call(lambda node: node.cluster.state.topics["schemas"].follows_cluster)


@pytest.mark.long
async def test_three_replicas_in_sync_raise_the_minimum():
    with Cluster(3) as cluster:
        cluster.create_topic(TOPIC, config=upkeep.configs_for(1))
        async with instances(cluster) as start:
            running = await start()
            async with asyncio.timeout(60):
                while await config_of(running, "min.insync.replicas") != "2":
                    await running.store.topic.keep_up()


def test_a_process_says_what_it_has_written_back(broker):
    with RegistryProcess(broker.bootstrap_servers) as registry:
        api = Api(registry.url)
        api.register("before", ORDER)

        broker.delete_topic(TOPIC)

        assert (["before"], 2) == (api.get("/subjects"), api.register("after", ORDER_2))
        assert (1, 0) == (api.metric("topic_losses_total"), api.metric("id_floor_needed"))
        assert ("topic has lost records" in registry.log(), "written back" in registry.log()) == (True, True)
        assert [1, 1, 2] == [json.loads(each.value)["id"] for each in broker.records(TOPIC)]

"""Several writers of one topic, each step by hand: races, lost responses, expired producer ids and compaction."""

import asyncio

import pytest

from kbroker.registry import changes, store
from kbroker.registry.errors import Code, Refusal
from kbroker.registry.model import Content, Version
from kbroker.registry.records import of_version
from kbroker.registry.registration import Submission
from kbroker.registry.replay import Origin
from kbroker.schemas import Reference
from kbroker.testing import FaultyBroker
from tests.registry.instances import AT_ONCE, TOPIC, instances
from tests.support.registry import optional, record
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def broker():
    with FaultyBroker(log_cleaner_backoff_ms=20) as broker:
        yield broker


@pytest.fixture
async def start(broker):
    async with instances(broker) as start:
        yield start


async def compact(broker, writer):
    """Append until compaction has removed every record that it can of those so far, and their tombstones."""
    end = broker.records(TOPIC)[-1].offset
    for _ in range(600):
        await writer.store.write(lambda state: changes.set_config(state, "filler", {"normalize": True}))
        records = [each for each in broker.records(TOPIC) if each.offset <= end]
        if all(each.value for each in records) and len({each.key for each in records}) == len(records):
            return
        await asyncio.sleep(0.05)
    raise AssertionError("no compaction")


async def test_the_loser_of_a_race_takes_the_next_id_and_leaves_no_record(broker, start):
    slow, quick = await start(), await start()
    late = await slow.hold(slow.add("slow", '"int"'))

    assert (1, 1) == await quick.add("quick", '"long"')
    assert (1, 2) == await slow.release(late)
    assert (2, 1) == (len(broker.records(TOPIC)), slow.store.appends_lost)


async def test_the_loser_also_learns_of_a_rival_with_another_number_of_records(start):
    slow, quick = await start(), await start()
    await quick.add("gone", '"long"')
    await quick.delete("gone")
    late = await slow.hold(slow.add("slow", '"int"'))

    await quick.delete("gone", permanent=True)

    assert (1, 2) == await slow.release(late)


async def test_the_loser_is_judged_against_the_version_that_won(start):
    slow, quick = await start(), await start()
    await quick.add("a", record("k"))
    late = await slow.hold(slow.add("a", record("k", optional("x"))))

    await quick.add("a", record("k", {"name": "x", "type": "string", "default": ""}))

    with pytest.raises(Refusal, match="data of version 2") as refused:
        await slow.release(late)
    assert Code.INCOMPATIBLE == refused.value.code


async def test_a_subject_is_not_deleted_under_a_reference_that_won_the_race(start):
    slow, quick = await start(), await start()
    await quick.add("order", record("k"))
    late = await slow.hold(slow.delete("order"))

    content = Content("AVRO", '{"type":"array","items":"Order"}', (Reference("Order", "order", 1),))
    await quick.register("orders", Submission(content))

    with pytest.raises(Refusal, match="references exist"):
        await slow.release(late)


@pytest.mark.parametrize(
    "fault", ["lose_response", "disconnect", "NOT_ENOUGH_REPLICAS_AFTER_APPEND", "REQUEST_TIMED_OUT"]
)
async def test_an_append_without_a_clear_answer_is_sent_again_and_counts_once(broker, start, fault):
    instance = await start()
    if fault.isupper():
        broker.error("Produce", fault, carried_out=True)
    else:
        getattr(broker, fault)("Produce")

    assert (1, 1) == await instance.add("a", '"int"')
    assert 1 == len(broker.records(TOPIC))


async def test_a_write_that_cannot_be_made_is_refused_with_its_cause(broker, start, monkeypatch):
    instance = await start()
    broker.error("Produce", "TOPIC_AUTHORIZATION_FAILED")
    broker.error("Produce", "MESSAGE_TOO_LARGE")
    failing = broker.error("Produce", "NOT_ENOUGH_REPLICAS", times=None)

    async def refusal():
        with pytest.raises(Refusal) as refused:
            await instance.add("a", '"int"')
        return refused.value

    assert [Code.STORE_FAILED, Code.TOO_LARGE] == [(await refusal()).code, (await refusal()).code]
    with monkeypatch.context() as patch:
        patch.setattr(store, "WAIT_SECONDS_MAX", 1)
        assert Code.TIMED_OUT == (await refusal()).code
    failing.cancel()
    assert (1, 1) == await instance.add("a", '"int"')


async def test_the_condition_holds_after_the_broker_was_killed(broker, start):
    slow, quick = await start(), await start()
    late = await slow.hold(slow.add("a", '"int"'))
    await quick.add("b", '"long"')

    broker.kill()
    broker.start()

    assert (1, 2) == await slow.release(late)
    assert 0 == slow.store.batches[Origin.MISPLACED]


async def test_the_condition_holds_after_the_rivals_record_was_compacted_away(broker, start):
    broker.create_topic(TOPIC, config=AT_ONCE)
    slow, quick = await start(), await start()
    late = await slow.hold(slow.add("slow", '"int"'))
    await quick.add("gone", '"long"')
    await quick.delete("gone")
    await quick.delete("gone", permanent=True)

    await compact(broker, quick)
    broker.restart()

    assert (1, 2) == await slow.release(late)
    assert {("slow", 1): 2} == await (await start()).live()


async def test_a_writer_that_outlives_its_rivals_producer_id_is_ignored_and_tries_again(broker, start):
    slow, quick = await start(), await start()
    late = await slow.hold(slow.add("slow", '"int"'))
    await quick.add("quick", '"long"')

    broker.advance(days=2)

    assert (1, 2) == await slow.release(late)
    assert 1 == slow.store.batches[Origin.MISPLACED]
    assert {("quick", 1): 1, ("slow", 1): 2} == await quick.live() == await (await start()).live()


@pytest.mark.parametrize("repaired_by", ["its follower", "a new instance"])
async def test_a_dead_writers_misplaced_record_does_not_replace_a_schema_in_compaction(
    broker, start, monkeypatch, repaired_by
):
    monkeypatch.setattr(store, "FOLLOW_SECONDS", 0.01)
    broker.create_topic(TOPIC, config=AT_ONCE)
    slow, quick = await start(), await start()
    late = await slow.hold(slow.add("a", '"int"'))
    await quick.add("a", '"long"')
    broker.advance(days=2)
    await slow.release(late, dies=True)
    assert b"int" in broker.records(TOPIC)[-1].value

    repairing = quick if repaired_by == "its follower" else await start()
    following = asyncio.create_task(repairing.store.follow())
    await asyncio.to_thread(eventually, lambda: b"long" in broker.records(TOPIC)[-1].value, "the repair")
    following.cancel()
    await compact(broker, quick)

    assert ['"long"'] == [each.content.text for each in (await start()).store.state.with_id(1)]


async def test_an_id_with_two_schemas_keeps_its_first_meaning_through_a_deletion_and_compaction(
    broker, start
):
    broker.create_topic(TOPIC, config=AT_ONCE)
    for subject, text in (("first", '"int"'), ("second", '"long"')):
        key, value = of_version(Version(subject, 1, 1, subject, Content("AVRO", text)))
        broker.produce(TOPIC, value, key=key)
    running = await start()

    await running.store.write(lambda state: changes.delete_version(state, "first", 1, permanent=False))
    await compact(broker, running)

    assert ['"int"', '"long"'] == [each.content.text for each in (await start()).store.state.with_id(1)]


async def test_misplaced_deletions_stay_without_effect_after_compaction(broker, start):
    broker.create_topic(TOPIC, config=AT_ONCE)
    soft, hard, quick = await start(), await start(), await start()
    await quick.add("a", '"int"')
    late_soft = await soft.hold(soft.delete("a"))
    await quick.delete("a")
    late_hard = await hard.hold(hard.delete("a", permanent=True))
    await quick.delete("a", permanent=True)
    await quick.add("a", '"long"')
    await quick.add("b", '"bytes"')
    await quick.delete("b")
    await quick.delete("b", permanent=True)
    broker.advance(days=2)

    await soft.release(late_soft, dies=True)
    await quick.store.catch_up()
    await hard.release(late_hard, dies=True)
    await quick.store.catch_up()
    await compact(broker, quick)

    fresh = await start()
    assert ({("a", 1): 2}, (1, 4)) == (await fresh.live(), await fresh.add("c", '"float"'))


async def test_a_foreign_record_between_a_read_and_its_append_costs_no_id(broker, start):
    instance = await start()
    late = await instance.hold(instance.add("ours", '"int"'))

    broker.produce(
        TOPIC,
        '{"id":1,"schema":"\\"long\\""}',
        key='{"keytype":"SCHEMA","subject":"theirs","version":1,"magic":1}',
    )

    assert (1, 2) == await instance.release(late)
    assert {("theirs", 1): 1, ("ours", 1): 2} == await (await start()).live()


async def test_an_instance_that_missed_a_tombstone_reads_the_topic_anew(broker, start):
    broker.create_topic(TOPIC, config=AT_ONCE)
    away, busy = await start(), await start()
    await away.add("gone", '"int"')
    await away.add("kept", '"long"')
    await busy.delete("gone")
    await busy.delete("gone", permanent=True)

    await compact(broker, busy)

    assert {("kept", 1): 2} == await away.live()


async def test_compaction_frees_no_id(broker, start):
    broker.create_topic(TOPIC, config=AT_ONCE)
    instance = await start()
    await instance.add("gone", '"int"')
    await instance.delete("gone")
    await instance.delete("gone", permanent=True)

    await compact(broker, instance)

    assert not any(b"SCHEMA" in each.key for each in broker.records(TOPIC))
    assert (1, 2) == await (await start()).add("new", '"long"')


async def test_a_new_instance_gives_out_no_id_of_a_topic_that_was_deleted_under_another(
    broker, start, monkeypatch
):
    monkeypatch.setattr(store, "FOLLOW_SECONDS", 0.01)
    old = await start()
    await old.add("a", '"int"')

    broker.delete_topic(TOPIC)
    following = asyncio.create_task(old.store.follow())
    await asyncio.to_thread(
        eventually, lambda: TOPIC in broker.topics() and broker.records(TOPIC), "the highest id"
    )
    following.cancel()

    assert (1, 2) == await (await start()).add("b", '"long"')


async def test_a_batch_that_was_meant_for_a_deleted_topic_blocks_no_offset_of_the_new_one(broker, start):
    old = await start()
    for number in range(4):
        await old.add(f"old-{number}", record(f"a{number}"))
    late = await old.hold(old.add("late", '"int"'))
    broker.delete_topic(TOPIC)
    new = await start()

    assert (1, 5) == await old.release(late)
    assert [(1, 6), (1, 7)] == [await new.add(name, record(name)) for name in ("b", "c")]

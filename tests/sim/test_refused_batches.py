"""The batches that an idempotent producer has sent behind a refused one, also when the refusal has ended meanwhile."""

from __future__ import annotations

import errno
from contextlib import contextmanager

import pytest

from kbroker.errors import KafkaError
from kbroker.replication import refused_batches
from kbroker.storage.derived.producers import SEQUENCES
from tests.sim.replicated import create, numbered, stored, until_in_sync

STORAGE, REPLICAS, GAP = "KAFKA_STORAGE_ERROR", "NOT_ENOUGH_REPLICAS", "OUT_OF_ORDER_SEQUENCE_NUMBER"


def send(sim, *sequences):
    """Return the offset of each batch, or the name of its error."""
    responses = []
    for sequence in sequences:
        batch = numbered(sim, sequence % SEQUENCES)
        try:
            responses.append(sim.wait(sim.client.produce_batch("t", 0, batch, at=sim[0])))
        except KafkaError as error:
            responses.append(error.code.name)
    return responses


@contextmanager
def full_disk(sim):
    sim[0].fail_disk(errno.ENOSPC, lambda operation, path: "sync" not in operation)
    yield STORAGE
    sim[0].mend_disk()
    sim.run(5)


@contextmanager
def too_few_replicas(sim):
    sim.stop(sim[2])
    sim.run(1)
    yield REPLICAS
    sim.start()
    until_in_sync(sim, (0, 2))
    sim.run(1)


@pytest.fixture(params=[full_disk, too_few_replicas])
def fault(request, sim):
    create(sim, [0] if request.param is full_disk else [0, 2])
    return request.param(sim)


@pytest.mark.parametrize("first", [0, SEQUENCES - 3])
def test_batches_behind_a_refused_one_get_its_error_until_it_is_stored(sim, fault, first):
    assert [0] == send(sim, first)
    with fault as error:
        assert [error] * 2 == send(sim, first + 1, first + 2)

    assert [error, 0, 1, error] == send(sim, first + 3, first, first + 1, first + 4)
    assert [2, 3, 4] == send(sim, first + 2, first + 3, first + 4)


@pytest.mark.parametrize("first", [0, 40], ids=["new", "forgotten"])
def test_no_batch_of_an_unknown_producer_overtakes_a_refused_one(sim, fault, first):
    sim.wait(sim.client.produce("t", 0, b"other"))
    with fault as error:
        assert [error] == send(sim, first)

    assert [error, 1, 2] == send(sim, first + 1, first, first + 1)
    assert [b"other", b"%d" % first, b"%d" % (first + 1)] == stored(sim[0])


def test_a_gap_that_refused_batches_do_not_fill_is_out_of_order(sim, fault):
    send(sim, 0)
    with fault:
        send(sim, 1, 3)

    assert [GAP, GAP, 1, GAP] == send(sim, 3, 4, 1, 3)


def test_a_refused_batch_that_does_not_come_again_leaves_a_gap(sim, fault):
    send(sim, 0)
    with fault as error:
        send(sim, 1)

    sim.run(refused_batches.KEPT_SECONDS / 2)
    assert [error] == send(sim, 2)
    sim.run(refused_batches.KEPT_SECONDS / 2)
    assert [GAP] == send(sim, 2)


def test_a_retry_of_a_stored_batch_gets_its_offset_on_a_full_disk(sim):
    create(sim, [0])
    send(sim, 0, 1)

    with full_disk(sim):
        assert [STORAGE, 0, 1] == send(sim, 2, 0, 1)

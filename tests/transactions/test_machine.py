"""The state machine of a transactional id answers as Apache Kafka 4.3 does."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.errors import ErrorCode as E
from kbroker.model import TopicPartition
from kbroker.transactions import machine
from kbroker.transactions.machine import WAIT, Add, End, Init, Status, Transaction, TransactionResponse
from kbroker.transactions.records import read_state, state_key, state_value

T = frozenset([TopicPartition("t", 0)])
U = frozenset([TopicPartition("u", 0)])
NEW_ID = 99
OK, STATE, FENCED = E.NONE, E.INVALID_TXN_STATE, E.PRODUCER_FENCED


def state(status, epoch=5, **fields):
    partitions = T if status in machine.OPEN else frozenset()
    return Transaction(7, epoch, 60_000, status, partitions, 1000, 1000)._replace(**fields)


def decide(before, request, now_ms=2000):
    return machine.decide(before, request, now_ms, lambda: NEW_ID)


def loaded(stored):
    return read_state(state_key("id"), state_value(stored))[1]


def error_of(before, request):
    decision = decide(before, request)
    return "waits" if decision == WAIT else decision.response.error


@pytest.mark.parametrize(
    "status, same_epoch, raising, retried",
    [
        (Status.EMPTY, [STATE, STATE], [STATE, OK], [FENCED, FENCED]),
        (Status.ONGOING, [OK, OK], [OK, OK], [FENCED, FENCED]),
        (Status.PREPARE_COMMIT, ["waits"] * 2, ["waits"] * 2, ["waits"] * 2),
        (Status.PREPARE_ABORT, ["waits"] * 2, ["waits"] * 2, ["waits"] * 2),
        (Status.COMPLETE_COMMIT, [OK, STATE], [STATE, OK], [OK, STATE]),
        (Status.COMPLETE_ABORT, [STATE, OK], [STATE, OK], [STATE, OK]),
    ],
)
def test_end_txn_answers_by_state_epoch_and_version(status, same_epoch, raising, retried):
    before = state(status, raises_epoch=True)

    assert same_epoch == [error_of(before, End(7, 5, commit, False)) for commit in (True, False)]
    assert raising == [error_of(before, End(7, 5, commit, True)) for commit in (True, False)]
    assert retried == [error_of(before, End(7, 4, commit, True)) for commit in (True, False)]


@pytest.mark.parametrize("status", [Status.EMPTY, Status.ONGOING, Status.COMPLETE_COMMIT])
@pytest.mark.parametrize(
    "producer_id, epoch, error", [(8, 5, E.INVALID_PRODUCER_ID_MAPPING), (7, 3, FENCED), (7, 6, FENCED)]
)
def test_a_stranger_and_a_stale_or_future_epoch_change_nothing(status, producer_id, epoch, error):
    for request in (Add(producer_id, epoch, U), *(End(producer_id, epoch, True, v2) for v2 in (False, True))):
        assert (None, TransactionResponse(error)) == decide(state(status), request)
    assert (None, TransactionResponse(FENCED)) == decide(state(status), Init(1000, producer_id, epoch))


def test_a_fenced_producer_is_not_told_of_its_successors_commit():
    assert FENCED == error_of(state(Status.COMPLETE_COMMIT, raises_epoch=False), End(7, 4, True, True))


def test_a_retried_end_txn_gets_the_same_epoch():
    prepared, response = decide(state(Status.ONGOING), End(7, 5, True, True))

    assert TransactionResponse(OK, 7, 6) == response
    assert (None, response) == decide(machine.completed(prepared), End(7, 5, True, True))


def test_epoch_32766_brings_a_new_producer_id():
    prepared, response = decide(state(Status.ONGOING, 32766), End(7, 32766, True, True))
    complete = machine.completed(prepared)

    assert (7, 32767) == (prepared.producer_id, prepared.epoch)
    assert TransactionResponse(OK, NEW_ID, 0) == response
    assert WAIT == decide(prepared, Add(NEW_ID, 0, T))
    assert (None, response) == decide(complete, End(7, 32766, True, True))
    assert OK == error_of(complete, Add(NEW_ID, 0, T))


@pytest.mark.parametrize("epoch", [32766, 32767])
def test_an_abort_at_the_last_epoch_raises_it_once_and_ends(epoch):
    aborting, _ = decide(state(Status.ONGOING, epoch), Init(1000, -1, -1))

    assert 32767 == aborting.epoch
    assert (
        TransactionResponse(OK, NEW_ID, 1) == decide(machine.completed(aborting), Init(1000, -1, -1)).response
    )


def test_init_producer_id_at_the_last_epoch_can_be_repeated():
    after, response = decide(state(Status.EMPTY, 32766), Init(1000, 7, 32766))

    assert TransactionResponse(OK, NEW_ID, 0) == response == decide(after, Init(1000, 7, 32766)).response


def test_init_producer_id_repeats_its_answer_only_to_the_producer_that_asked():
    own, response = decide(state(Status.EMPTY), Init(1000, 7, 5))
    strangers, _ = decide(state(Status.EMPTY), Init(1000, -1, -1))

    assert TransactionResponse(OK, 7, 6) == response == decide(own, Init(1000, 7, 5)).response
    assert FENCED == error_of(strangers, Init(1000, 7, 5))


@pytest.mark.parametrize("epoch", [5, 32766])
@pytest.mark.parametrize("status", [Status.EMPTY, Status.COMPLETE_COMMIT])
def test_init_producer_id_repeats_its_answer_after_the_state_was_loaded_from_the_log(status, epoch):
    own, response = decide(state(status, epoch), Init(1000, 7, epoch))
    strangers, _ = decide(state(status, epoch), Init(1000, -1, -1))

    assert response == decide(loaded(own), Init(1000, 7, epoch)).response
    assert FENCED == error_of(loaded(strangers), Init(1000, 7, epoch))


def test_a_record_without_the_last_epoch_has_it_only_after_a_transaction_that_raised_the_epoch():
    assert 4 == loaded(state(Status.COMPLETE_ABORT, raises_epoch=True)).last_epoch
    assert -1 == loaded(state(Status.COMPLETE_ABORT)).last_epoch == loaded(state(Status.EMPTY)).last_epoch


def test_a_time_out_fences_and_an_abort_recovers():
    complete = machine.completed(machine.fenced(state(Status.ONGOING), 61_000, lambda: NEW_ID))

    assert FENCED == error_of(complete, Add(7, 5, T)) == error_of(complete, End(7, 5, True, True))
    assert FENCED == error_of(complete, End(7, 5, False, False))
    assert TransactionResponse(OK, 7, 6) == decide(complete, End(7, 5, False, True)).response
    assert TransactionResponse(OK, 7, 6) == decide(complete, Init(1000, 7, 5)).response


def test_the_time_out_counts_from_the_first_partition():
    first, _ = decide(state(Status.COMPLETE_COMMIT), Add(7, 5, T), now_ms=5000)
    second, _ = decide(first, Add(7, 5, U), now_ms=9000)

    assert (65_000, T | U) == (second.deadline_ms, second.partitions)
    assert (None, TransactionResponse(OK)) == decide(second, Add(7, 5, T))


def test_a_verification_names_the_partitions_that_were_not_added():
    assert (None, TransactionResponse(OK, missing=U)) == decide(
        state(Status.ONGOING), Add(7, 5, T | U, verify_only=True)
    )


def test_the_record_of_a_state_has_kafkas_bytes():
    prepared = state(Status.PREPARE_COMMIT, raises_epoch=True)

    assert bytes.fromhex("0000 0002 6964") == state_key("id")
    assert bytes.fromhex(
        "0001 0000000000000007 0005 0000ea60 02 02 0274 02 00000000 00 00000000000003e8 00000000000003e8 01 02 02 0002"
    ) == state_value(prepared)
    assert state_value(prepared._replace(last_epoch=4)).endswith(bytes.fromhex("02 02 02 0002 04 02 0004"))


@given(st.integers(32763, 32766), st.lists(st.tuples(st.sampled_from("iaecft"), st.booleans()), max_size=25))
def test_every_state_is_read_back_from_its_record_and_no_producer_gets_the_last_epoch(epoch, steps):
    current = state(Status.EMPTY, epoch, started_ms=-1)
    for kind, flag in steps:
        own = current.producer_id, current.epoch
        if current.status in machine.PREPARED:
            current = machine.completed(current)
        elif kind == "t" and current.status is Status.ONGOING:
            current = machine.fenced(current, 70_000, lambda: NEW_ID)
        else:
            init = Init(1000, *own) if flag else Init(1000, -1, -1)
            request = {"i": init, "a": Add(*own, T, flag)}.get(kind, End(*own, kind == "c", flag))
            after, response = decide(current, request)
            assert response is None or response.epoch < 32767
            current = after or current
        assert current == loaded(current)


@pytest.mark.parametrize(
    "status", [Status.EMPTY, Status.ONGOING, Status.PREPARE_COMMIT, Status.COMPLETE_COMMIT]
)
def test_after_a_restore_the_former_producer_is_fenced_and_a_new_one_gets_a_new_producer_id(status):
    def decide_restored(request):
        return machine.decide_restored(state(status), request, 2000, lambda: NEW_ID)

    for request in (Add(7, 5, U), End(7, 5, True, False), End(7, 5, True, True), Init(1000, 7, 5)):
        assert (None, TransactionResponse(FENCED)) == decide_restored(request)
    waits = status in machine.OPEN  # until the transaction has ended
    assert (None if waits else TransactionResponse(OK, NEW_ID, 0)) == decide_restored(
        Init(1000, -1, -1)
    ).response

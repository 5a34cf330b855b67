"""InitProducerId."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from kbroker.cluster.commands import AllocateProducerIds
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import OWN_PRODUCER_IDS_FROM
from kbroker.protocol.messages.producers import InitProducerIdRequest
from kbroker.server.handlers.producers import handle_init_producer_id
from tests.support.in_memory_broker import NODE, InMemoryBroker


@pytest.fixture
def house() -> InMemoryBroker:
    return InMemoryBroker()


async def init(house: InMemoryBroker, version: int = 5, **fields: Any) -> tuple[int, int, int]:
    request = InitProducerIdRequest(**{"transactional_id": None, **fields})
    response = await house.ask(handle_init_producer_id, request, version=version)
    return response.error_code, response.producer_id, response.producer_epoch


@pytest.mark.parametrize("version", range(6))
async def test_each_producer_gets_an_id_of_its_own_with_epoch_zero(
    house: InMemoryBroker, version: int
) -> None:
    first = await init(house, version)
    second = await init(house, version)

    assert [(0, first[1], 0), (0, first[1] + 1, 0)] == [first, second]


async def test_a_producer_that_brings_an_id_gets_a_new_one_all_the_same(house: InMemoryBroker) -> None:
    """Kafka does so: an id and epoch are looked at for transactional producers alone."""
    _, first, _ = await init(house)

    assert (0, first + 1, 0) == await init(house, producer_id=5000, producer_epoch=3)


@pytest.mark.parametrize(
    "half", [{"producer_id": 5000}, {"producer_epoch": 3}], ids=["no epoch", "no producer id"]
)
async def test_an_id_without_its_epoch_is_refused(house: InMemoryBroker, half: dict[str, int]) -> None:
    assert (ErrorCode.INVALID_REQUEST, -1, -1) == await init(house, **half)


async def test_beside_an_older_broker_a_transactional_id_gets_the_code_that_ends_every_client(
    house: InMemoryBroker,
) -> None:
    expected = (ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, -1, -1)

    assert expected == await init(house, transactional_id="payments", transaction_timeout_ms=60_000)


async def test_an_empty_transactional_id_is_the_clients_mistake(house: InMemoryBroker) -> None:
    assert (ErrorCode.INVALID_REQUEST, -1, -1) == await init(house, transactional_id="")


async def test_a_thousand_ids_cost_one_command(house: InMemoryBroker) -> None:
    ids = [(await init(house))[1] for _ in range(2001)]

    assert list(range(ids[0], ids[0] + 2001)) == ids
    assert [AllocateProducerIds(NODE, count) for count in (1000, ids[0], 1000, 1000)] == house.proposed


async def test_the_first_id_is_above_those_of_a_cluster_that_counts_from_zero(house: InMemoryBroker) -> None:
    assert OWN_PRODUCER_IDS_FROM <= (await init(house))[1] < 2**53


async def test_many_producers_at_once_wait_for_one_block(house: InMemoryBroker) -> None:
    gate = asyncio.Event()
    propose = house.propose

    async def slow(command: Any) -> Any:
        await gate.wait()
        return await propose(command)

    house.services = house.services_with(propose=slow)
    waiting = [asyncio.ensure_future(init(house)) for _ in range(20)]
    gate.set()
    ids = [producer_id for _, producer_id, _ in await asyncio.gather(*waiting)]

    assert list(range(min(ids), min(ids) + 20)) == sorted(ids)
    assert [1000, min(ids)] == [each.count for each in house.proposed], "the second one skips the low ids"


@pytest.mark.parametrize(
    "error, expected",
    [
        (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS),
        (ErrorCode.UNKNOWN_SERVER_ERROR, ErrorCode.UNKNOWN_SERVER_ERROR),
    ],
)
async def test_without_a_block_a_producer_learns_whether_to_try_again(
    house: InMemoryBroker, error: ErrorCode, expected: ErrorCode
) -> None:
    async def refuse(command: Any) -> Any:
        raise KafkaError(error)

    house.services = house.services_with(propose=refuse)

    assert [(expected, -1, -1)] * 2 == [await init(house), await init(house)]


async def test_two_brokers_never_give_out_the_same_id() -> None:
    """A block that was begun is not gone on with after a start."""
    first = InMemoryBroker()
    given = [(await init(first))[1] for _ in range(3)]
    first.directory.close()
    again = InMemoryBroker(after=first)

    assert not set(given) & {(await init(again))[1] for _ in range(3)}

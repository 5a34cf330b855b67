"""`each_result`: bounded concurrency, and what happens after an error."""

import asyncio

import pytest

from kbroker.client.tasks import each_result


def test_the_results_of_a_portion_come_before_its_first_error_and_no_later_portion_starts():
    started, results = [], []

    async def work(number):
        started.append(number)
        await asyncio.sleep(0)
        if number in (3, 5):
            raise ValueError(number)
        return len(started)

    async def collect():
        async for each in each_result(work, range(9), at_once=3):
            results.append(each)  # noqa: PERF401 - a comprehension would lose the results

    with pytest.raises(ValueError, match="3"):
        asyncio.run(collect())

    assert [(0, 3), (1, 3), (2, 3), (4, 6)] == results
    assert [*range(6)] == started

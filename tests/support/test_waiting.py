"""The wait function of the tests."""

import asyncio

import pytest

from tests.support.waiting import until


async def test_it_returns_the_first_result_that_is_wanted():
    results = iter([0, None, 7, 8, 0])
    assert await until(lambda: next(results)) == 7
    assert await until(lambda: asyncio.sleep(0, next(results)), equals=0) == 0


async def test_a_failure_names_the_condition_and_its_last_result():
    received = []
    with pytest.raises(TimeoutError, match=r"len\(received\).* was not 2 within 0.01 s; its last result was 0"):
        await until(lambda: len(received), 0.01, equals=2)


async def test_a_timeout_of_the_condition_itself_is_passed_on():
    def fails():
        raise TimeoutError("its own")

    with pytest.raises(TimeoutError, match=r"^its own$"):
        await until(fails)

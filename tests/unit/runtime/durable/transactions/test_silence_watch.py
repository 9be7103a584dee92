"""A connection is cut only if it waits for a transaction that the server has certainly ended."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from ringcast import NOT_SENT, StoreError
from ringcast.runtime.durable.transactions.application_transaction import SilenceWatch
from ringcast.testing import simulated

Look = dict[str, float | None] | None
"""The open transactions with their ages, or None for an outage of the store."""


class Connection:
    """Plays both the driver, and the store that answers each look. The last answer stays."""

    def __init__(self, looks: list[Look]) -> None:
        self.looks = looks
        self.is_disconnected = False
        self.may_be_waiting = True
        self.transactions_begun = 1
        self.watch = SilenceWatch(cast("Any", self), cast("Any", self), idle_seconds=30)
        self.watch.start(asyncio.get_running_loop(), interval=2)

    def disconnect(self) -> None:
        self.is_disconnected = True

    async def open_transactions(self, idle_seconds: float) -> Look:
        look = self.looks.pop(0) if len(self.looks) > 1 else self.looks[0]
        if look is None:
            raise StoreError("away", certainty=NOT_SENT)
        return look

    async def is_cut_in_the_end(self) -> bool:
        await asyncio.sleep(100)
        self.watch.stop()
        assert self.watch.has_cut == self.is_disconnected
        return self.is_disconnected


@pytest.mark.parametrize(
    ("looks", "is_cut"),
    [
        pytest.param([{"ours": 30}], False, id="a slow statement"),
        pytest.param([{"ours": None}], False, id="a slow statement of another role"),
        pytest.param([{"ours": 30}, None], False, id="the store is away"),
        pytest.param([None, {"ours": 30}, None, {}], True, id="the store comes back"),
        pytest.param([{"ours": 30}, {"later": 1}], True, id="a transaction that has begun since"),
        pytest.param([{"ours": 30, "dump": 900}, {"dump": 902}], True, id="one that had begun before"),
    ],
)
@simulated
async def test_it_cuts_once_no_transaction_can_be_the_turns(looks: list[Look], is_cut: bool) -> None:
    assert await Connection(list(looks)).is_cut_in_the_end() == is_cut


@simulated
async def test_a_rollback_is_no_end() -> None:
    connection = Connection([{"first": 30}, {}, {"second": 1}])
    await asyncio.sleep(33)
    connection.transactions_begun += 1
    assert not await connection.is_cut_in_the_end()


@simulated
async def test_a_handler_that_dawdles_is_left_to_find_out_by_itself() -> None:
    connection = Connection([{}])
    connection.may_be_waiting = False
    assert not await connection.is_cut_in_the_end()


@pytest.mark.parametrize("seconds", [1, 31])
@simulated
async def test_it_cuts_nothing_after_its_end(seconds: float) -> None:
    connection = Connection([{}])
    await asyncio.sleep(seconds)
    connection.watch.stop()
    assert not await connection.is_cut_in_the_end()

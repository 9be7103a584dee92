"""The loads of ``durable`` time nothing that is wrong."""

from collections import Counter

import pytest

from benchmarks.durable.loads import CALLERS, additions, processes


class Accounts:
    def __init__(self, step: int = 1) -> None:
        self.totals, self.step = Counter[str](), step

    async def add(self, key: str) -> int:
        self.totals[key] += self.step
        return self.totals[key]

    async def total(self, key: str) -> int:
        return self.totals[key]


async def test_a_round_counts_its_calls() -> None:
    accounts = Accounts()
    count, _ = await additions(accounts.add, accounts.total, 10)["new"].round(0)
    assert count == len(accounts.totals) == CALLERS


async def test_a_repeated_addition_is_found() -> None:
    accounts = Accounts(step=2)
    with pytest.raises(RuntimeError, match=f"the {CALLERS} replies of hot are not 1 to {CALLERS}"):
        await additions(accounts.add, accounts.total, 10)["hot"].round(0)


async def test_a_lost_addition_is_found() -> None:
    with pytest.raises(RuntimeError, match=f"hot holds 0 after {CALLERS} additions"):
        await additions(Accounts().add, Accounts().total, 10)["hot"].round(0)


async def test_a_process_that_skips_steps_is_found() -> None:
    with pytest.raises(RuntimeError, match="a process returned 1, not 45"):
        await processes(Accounts().add)["alone"].round(0)

"""An attempt does not see the context variables that an earlier one has set, although the node carries none."""

from __future__ import annotations

import decimal
import importlib
import os
import sys
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import pytest

from ringcast import Backoff, Node, NodeConfig, current_job, job
from ringcast.testing import cluster, simulated

user: ContextVar[str] = ContextVar("user", default="system")
region: ContextVar[str] = ContextVar("region", default="-")


def read_and_set(fails_at_first: bool) -> str:
    seen = user.get()
    user.set("ann")
    attempt = current_job()
    assert attempt is not None
    if fails_at_first and attempt.attempt <= 4:
        raise ValueError(seen)
    return seen


@job(name="fresh.plain", tries=5, backoff=Backoff(0.001))
def plain(fails_at_first: bool) -> str:
    return read_and_set(fails_at_first)


@job(name="fresh.on_loop", tries=5, backoff=Backoff(0.001))
async def on_loop(fails_at_first: bool) -> str:
    return read_and_set(fails_at_first)


def initialize() -> None:
    region.set("north")
    decimal.getcontext().prec = 12


@job(name="fresh.settings")
def settings() -> tuple[str, int]:
    seen = region.get(), decimal.getcontext().prec
    region.set("south")
    decimal.getcontext().prec = 2
    return seen


async def result_of(node: Any, function: Any, *args: object) -> Any:
    return await (await node.enqueue(function, *args)).result()


@pytest.mark.parametrize("function", [plain, on_loop])
@simulated
async def test_neither_the_next_job_nor_a_retry_inherits_a_value(function: Any) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        seen = [await result_of(c, function, fails_at_first) for fails_at_first in (False, False, True)]
        assert seen == ["system"] * 3


@pytest.mark.slow
async def test_each_attempt_begins_with_what_the_initializer_has_set() -> None:
    config = NodeConfig(job_workers=1)
    options: dict[str, Any] = {"discovery": [], "secret": os.urandom(32), "store": "memory:"}
    async with Node(listen="127.0.0.1:0", job_initializer=initialize, config=config, **options) as node:
        assert [await result_of(node, settings) for _ in range(2)] == [("north", 12)] * 2


LATE_MODULE = """
import decimal
from contextvars import ContextVar
from {tests} import user

currency = ContextVar("currency", default="-")
currency.set("EUR")
decimal.getcontext().prec = 50
user.set(user.get().upper())
"""


@job(name="fresh.importing")
def importing(folder: str) -> tuple[str, int, str]:
    inherited = user.get()
    user.set("ann")
    assert decimal.Decimal(1) / 3 > 0  # This raises a flag, and changes no setting.
    sys.path.append(folder)
    currency = importlib.import_module("late_money").currency
    seen = currency.get(), decimal.getcontext().prec, inherited
    currency.set("USD")
    decimal.getcontext().prec = 2
    return seen


@pytest.mark.slow
async def test_each_attempt_has_what_an_import_has_set_in_an_earlier_one(tmp_path: Path) -> None:
    (tmp_path / "late_money.py").write_text(LATE_MODULE.format(tests=__name__))
    options: dict[str, Any] = {"discovery": [], "secret": os.urandom(32), "store": "memory:"}
    async with Node(listen="127.0.0.1:0", config=NodeConfig(job_workers=1), **options) as node:
        assert [await result_of(node, importing, str(tmp_path)) for _ in range(3)] == [("EUR", 50, "system")] * 3

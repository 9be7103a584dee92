"""A class or job is refused if it may have left its data behind, and only then."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

import pytest

from ringcast import ConfigError, DurableActor, Node
from ringcast.runtime.stores import MemoryStore
from ringcast.testing import simulated
from tests.unit.runtime.check.in_memory import check
from tests.unit.runtime.durable.deployments import deployed, imported, undeploy

__all__ = ["undeploy"]


def account(name: str = "Account", keywords: str = "") -> str:
    return f"""
class {name}(DurableActor[int]{keywords}):
    async def add(self, cents):
        self.state += cents
        return self.state
"""


def mail(name: str = "mail", keywords: str = "") -> str:
    return f"@job({keywords})\nasync def {name}(fails=False):\n    assert not fails\n"


async def add(store: MemoryStore, cents: int, cls: str = "Account", **sources: str) -> Any:
    async with deployed(store, **sources) as (node, module):
        return await node.ref(getattr(module, cls), "ann").add(cents)


@pytest.mark.parametrize(
    ("sources", "name"),
    [
        ({"tea_bills": account()}, "tea_bills:Account"),
        ({"tea_bills": account(), "tea_shop": "from tea_bills import Account"}, "tea_bills:Account"),
        ({"tea_shop": account("Ledger") + "Account = Ledger"}, "tea_shop:Ledger"),
    ],
)
@simulated
async def test_a_moved_or_renamed_class_is_refused_with_both_names(sources: dict[str, str], name: str) -> None:
    store = MemoryStore("shop")
    await add(store, 700, tea_shop=account())
    for _ in range(2):  # A refusal does not make the name known.
        with pytest.raises(ConfigError, match=f"name='tea_shop:Account'.*name='{name}'"):
            await add(store, 50, **sources)
    with imported(**sources):
        report = await check(store, hosts=list(sources))
    assert (name, "moved") in [(finding.class_name, finding.kind) for finding in report.findings]
    assert await add(store, 50, tea_bills=account(keywords=", name='tea_shop:Account'")) == 750
    assert await add(store, 50, tea_bills=account(keywords=f", name='{name}'")) == 50


@pytest.mark.parametrize(
    "sources",
    [
        {"tea_shop": account(), "tea_bills": account()},
        {"tea_shop": account("Ledger", ", name='tea_shop:Account'"), "tea_bills": account()},
        {"tea_bills": account("Ledger") + "Account = Ledger"},
    ],
    ids=["still defined", "taken by another class", "unrelated"],
)
@simulated
async def test_a_new_class_starts_empty(sources: dict[str, str]) -> None:
    store = MemoryStore("shop")
    await add(store, 700, tea_shop=account())
    assert await add(store, 50, **sources) == 50


@simulated
async def test_a_name_that_the_store_has_seen_is_not_refused_when_its_neighbour_goes() -> None:
    store = MemoryStore("shop")
    await add(store, 700, tea_shop=account() + account("Ledger"))
    with imported(tea_shop=account("Ledger")):
        assert [finding.kind for finding in (await check(store, hosts=["tea_shop"])).findings] == ["unhosted"]
    assert await add(store, 50, "Ledger", tea_shop=account("Ledger")) == 50


@simulated
async def test_a_class_that_is_defined_later_is_refused_at_its_first_use() -> None:
    def define() -> Any:
        class Account(DurableActor[int]):
            async def add(self) -> None:
                self.state += 1

        Account.__module__ = "tea_bills"
        Account.__qualname__ = "Account"
        return Account

    store = MemoryStore("shop")
    await add(store, 700, tea_shop=account())
    async with deployed(store, tea_bills="") as (node, tea_bills):
        tea_bills.Account = define()
        with pytest.raises(ConfigError, match="name='tea_shop:Account'"):
            [key async for key in node.keys(tea_bills.Account)]


@simulated
async def test_a_moved_job_is_refused_while_it_has_waiting_runs() -> None:
    store = MemoryStore("shop")
    async with deployed(store, tea_shop=mail()) as (node, tea_shop):
        await node.enqueue(tea_shop.mail.using(delay=3600))
    with pytest.raises(ConfigError, match=r"@job\(name='tea_shop:mail'\).*@job\(name='tea_bills:mail'\)"):
        async with deployed(store, tea_bills=mail()):
            pass
    async with deployed(store, tea_bills=mail(keywords="name='tea_bills:mail'")) as (node, tea_bills):
        await (await node.enqueue(tea_bills.mail)).result()


@simulated
async def test_ended_jobs_a_schedule_and_the_states_of_a_class_do_not_stop_a_new_job() -> None:
    store = MemoryStore("shop")
    async with deployed(store, tea_shop=mail(keywords="schedule=Every(1e5)") + account()) as (node, tea_shop):
        await node.ref(tea_shop.Account, "ann").add(1)
        await (await node.enqueue(tea_shop.mail)).result()
        failed = await node.enqueue(tea_shop.mail, True)
        with contextlib.suppress(AssertionError):
            await failed.result()
    async with deployed(store, tea_shop=mail("notify")) as (node, tea_shop):
        await (await node.enqueue(tea_shop.notify)).result()


@simulated
async def test_adding_a_name_to_a_class_is_refused_with_the_name_that_keeps_its_data() -> None:
    store = MemoryStore("shop")
    await add(store, 700, tea_shop=account())
    named = account(keywords=", name='shop.Account'")
    for _ in range(2):
        with pytest.raises(ConfigError, match="name='tea_shop:Account'"):
            await add(store, 50, tea_shop=named)
    with imported(tea_shop=named):
        report = await check(store, hosts=["tea_shop"])
    assert ("shop.Account", "moved") in [(finding.class_name, finding.kind) for finding in report.findings]
    assert await add(store, 50, tea_shop=account(keywords=", name='tea_shop:Account'")) == 750
    assert await add(store, 50, "Ledger", tea_shop=account("Ledger", ", name='shop.Account'")) == 50
    assert await add(store, 50, tea_shop=named) == 100  # The name has data of its own by now.


@simulated
async def test_a_class_that_is_moved_and_named_in_one_edit_is_refused() -> None:
    store = MemoryStore("shop")
    await add(store, 700, tea_shop=account())
    named = account(keywords=", name='shop.Account'")
    with pytest.raises(ConfigError, match="name='tea_shop:Account'"):
        await add(store, 50, tea_bills=named)
    with imported(tea_bills=named):
        report = await check(store, hosts=["tea_bills"])
    assert ("shop.Account", "moved") in [(finding.class_name, finding.kind) for finding in report.findings]
    assert await add(store, 50, tea_bills=account(keywords=", name='tea_shop:Account'")) == 750
    assert await add(store, 50, tea_shop=account(), tea_bills=named) == 50  # The other class is still there.


@simulated
async def test_a_named_class_may_stand_where_another_has_left_with_its_name() -> None:
    store = MemoryStore("shop")
    await add(store, 700, tea_shop=account())
    both = account("Ledger", ", name='tea_shop:Account'") + account(keywords=", name='shop.Account'")
    assert await add(store, 50, tea_shop=both) == 50


@pytest.mark.parametrize("is_waiting", [True, False])
@simulated
async def test_adding_a_name_to_a_job_is_refused_only_while_it_has_waiting_runs(is_waiting: bool) -> None:
    store = MemoryStore("shop")
    async with deployed(store, tea_shop=mail()) as (node, tea_shop):
        await (await node.enqueue(tea_shop.mail)).result()
        if is_waiting:
            await node.enqueue(tea_shop.mail.using(delay=3600))
    refused = pytest.raises(ConfigError, match=r"@job\(name='tea_shop:mail'\)")
    with refused if is_waiting else contextlib.nullcontext():
        async with deployed(store, tea_shop=mail(keywords="name='shop.mail'")) as (node, tea_shop):
            await (await node.enqueue(tea_shop.mail)).result()


async def test_the_default_store_is_guarded_within_its_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.delenv("RINGCAST_STORE", raising=False)

    async def add_in(folder: str, name: str) -> Any:
        (tmp_path / folder).mkdir(exist_ok=True)
        monkeypatch.chdir(tmp_path / folder)
        with imported(**{name: account()}) as module:
            async with Node(discovery=[], hosts=[name]) as node:
                return await node.ref(module.Account, "ann").add(5)

    assert [await add_in("shop", "tea_shop"), await add_in("bills", "tea_bills")] == [5, 5]
    with pytest.raises(ConfigError, match="name='tea_shop:Account'"):
        await add_in("shop", "tea_bills")


@simulated
async def test_a_given_name_is_not_taken_for_a_module() -> None:
    store = MemoryStore("shop")
    await add(store, 700, tea_bills=account(keywords=", name='tea_shop'"))
    assert await add(store, 50, tea_shop=account()) == 50

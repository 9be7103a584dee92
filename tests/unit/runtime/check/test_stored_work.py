"""A check finds the states, items, reminders, messages and queued runs that new code could not take.

One process cannot import two versions of a class. So these tests store rows of one class, and rename them to another.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any

import pytest

from ringcast import After, DurableActor, handler, props, provided, start, stored_list
from ringcast.runtime.check.checker import CheckOptions
from ringcast.runtime.check.report import CAUSES_MAX, CheckProblem, CheckReport, ProblemKind
from ringcast.runtime.stores.transfer import Batch
from ringcast.testing import cluster, simulated
from tests.unit.runtime.check import in_memory
from tests.unit.runtime.check.in_memory import FullReport, check, contents


@dataclass
class Balance:
    cents: int = 0


@dataclass
class Renamed:
    amount: int = 0


class Rate(int): ...


class Wallet(DurableActor[Balance], name="wallet.v1"):
    entries = stored_list(Balance)

    async def fill(self, cents: int) -> None:
        self.state.cents = cents

    async def plan(self, reminders: int) -> None:
        await self.entries.append(Balance(1))
        for number in range(reminders):
            await self.context.remind(f"renew {number}", After(3600), self.renew, 5)
        await self.context.subscribe(self.context.topic("rates", int), self.renew)
        await self.context.keep_running()
        await self.context.send(self.context.ref(Wallet, "busy").renew, 5)

    async def renew(self, cents: int) -> None:
        await asyncio.sleep(3600)

    @handler(resumable=True, overlap="queue")
    async def settle(self, cents: int) -> None:
        await self.context.sleep(3600, name="nap")


class Export(DurableActor[int], name="export.v1"):
    @handler(resumable=True, concurrency=2)
    async def build(self, tenant: str) -> None:
        await self.context.sleep(3600, name="nap")


class ExportWithFormat(DurableActor[int], name="export.v2"):
    @handler(resumable=True, concurrency=2)
    async def build(self, tenant: str, format: str) -> None: ...


class Emptied(DurableActor[Renamed], name="wallet.v2"):
    entries = stored_list(Renamed)


class WithParameters(DurableActor[Balance], name="wallet.v3"):
    async def renew(self, cents: int, currency: str) -> None: ...

    @handler(resumable=True)
    async def settle(self) -> None: ...


class Migrating(DurableActor[Renamed], name="wallet.v4"):
    schema = 2
    rate = provided(Rate)

    def __init__(self) -> None:
        self.share = 1 / self.state.amount

    def migrate(self, old: Any, schema: int) -> Renamed:
        return Renamed({1: 0, 2: 2}[old["cents"]] * self.rate)


async def check_renamed(store: Any, old: str, new: str, sample: int | None = None, **options: Any) -> FullReport:
    def renamed(value: object) -> object:
        if isinstance(value, bytes):
            return value.replace(old.encode(), new.encode())
        return value.replace(old, new) if isinstance(value, str) else value

    async def renamed_contents(store: Any) -> list[Batch]:
        return [Batch(table, [tuple(map(renamed, one)) for one in records]) for table, records in await contents(store)]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(in_memory, "contents", renamed_contents)
        return await check(store, CheckOptions(sample), **options)


async def checked_as(version: str, reminders: int = 1, **options: Any) -> FullReport:
    async with cluster(1, hosts=[__name__]) as c:
        for cents in range(1, 5):
            await c.ref(Wallet, cents).fill(cents)
        if reminders:
            await c.ref(Wallet, 1).plan(reminders)
            for _ in range(2):
                await start(c.ref(Wallet, 2).settle, 5)
        await asyncio.sleep(1)
        await c.kill(0)
        return await check_renamed(c.sim.store, "wallet.v1", version, **options)


def counts(report: CheckReport) -> list[tuple[str, int]]:
    return sorted((group.kind, group.count) for group in report.findings)


@simulated
async def test_unchanged_code_fits() -> None:
    report = await checked_as("wallet.v1")
    assert report.problems == []
    assert report.checked == {"states": 4, "runs": 2, "reminders": 3, "messages": 1}


@simulated
@pytest.mark.parametrize("reminders", [1, 1100], ids=["in the row", "in pages"])
async def test_removed_handlers_and_renamed_fields_are_found(reminders: int) -> None:
    report = await checked_as("wallet.v2", reminders)
    runs = [("blocked", 1), ("blocked", 1)]
    calls = [("message", 1), ("reminder", 1), ("reminder", reminders)]
    assert counts(report) == [*runs, ("collection", 1), *calls, ("state", 4)]
    assert all(group.remedy and group.keys for group in report.findings)


@simulated
async def test_changed_parameters_are_found_outside_the_sample_too() -> None:
    report = await checked_as("wallet.v3", sample=0)
    assert counts(report) == [("blocked", 1), ("blocked", 1), ("message", 1), ("reminder", 1)]
    assert all("do not fit" in group.cause for group in report.findings)


@simulated
async def test_a_sample_limits_the_states_and_names_the_rest() -> None:
    report = await checked_as("wallet.v2", reminders=0, sample=3)
    assert counts(report) == [("state", 3)]
    assert [group.count for group in report.unchecked] == [1]


@simulated
async def test_migrations_and_constructors_run_with_the_providers() -> None:
    report = await checked_as("wallet.v4", reminders=0, provide={Rate: lambda: Rate(2)})
    migration, constructor = report.findings
    assert (sorted(migration.keys), constructor.keys) == (["3", "4"], ["1"])
    assert "migrate raised KeyError" in migration.cause
    assert "constructor would raise ZeroDivisionError" in constructor.cause


@simulated
@pytest.mark.parametrize(("version", "reason"), [("wallet.v4", "does not provide"), ("wallet.v9", "not imported")])
async def test_a_class_that_the_node_does_not_host_is_named(version: str, reason: str) -> None:
    report = await checked_as(version)
    assert report.exit_code == 1
    assert [(group.class_name, group.count) for group in report.findings] == [(version, 4), (version, 1)]
    assert all(reason in group.cause for group in report.findings)


@simulated
async def test_spawned_actors_and_unusual_keys_are_checked() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.ref(Wallet, '"' * 1000).fill(1)
        for wallet in (
            await c.nodes[0].spawn(props(Wallet), "spawned"),
            c.ref(Wallet, (b"\0", 1)),
            c.ref(Wallet, "\ud800"),
        ):
            await start(wallet.settle, 1)
        await asyncio.sleep(1)
        report = await check(c.sim.store)
    assert (report.checked["states"], report.checked["runs"], report.problems) == (4, 3, [])


@simulated
async def test_runs_that_wait_for_a_slot_are_checked() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        for key in range(5):
            await start(c.ref(Export, key).build, "acme")
            assert (await check(c.sim.store)).problems == []
        await asyncio.sleep(3)
        report = await check_renamed(c.sim.store, "export.v1", "export.v2")
    assert [(group.count, "queued" in group.cause) for group in report.findings] == [(3, True), (2, False)]


def test_a_report_stays_small_whatever_the_causes() -> None:
    report = CheckReport()
    for number in range(500):
        report.add("Order", str(number), CheckProblem(ProblemKind.STATE, "x" * (number + 1)))
        report.add("Order", str(number), CheckProblem(ProblemKind.SKIPPED, f"the step 'item {number}'"))
    assert [group.count for group in report.findings] == [500, 500 - CAUSES_MAX, *[1] * CAUSES_MAX]

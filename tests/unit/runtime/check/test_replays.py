"""A check says what a deployment would do to a waiting run, and runs none of its steps."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from contextvars import Context, ContextVar
from typing import Any

import pytest

from ringcast import DurableActor, current_run, handler, start, stored_list
from ringcast.testing import cluster, simulated
from tests.simulation.workflows.predictions import violations
from tests.unit.runtime.check.in_memory import FullReport, check

Code = Callable[[Any], Awaitable[object]]

deployed: list[Code] = []
effects: list[str] = []
tenant: ContextVar[str] = ContextVar("tenant")


class Purchase(DurableActor[bool], name="check.Purchase"):
    lines = stored_list(str)

    def __init__(self) -> None:
        self.context.after(3000, self.pay)
        self.context.create_task(self._note("task"))

    async def on_start(self) -> None:
        self.client = "open"
        effects.append("on_start")

    async def on_stop(self, reason: object) -> None:
        effects.append("on_stop")

    @handler(resumable=True)
    async def default(self) -> None:
        await deployed[-1](self)

    @handler(resumable=True, strict=True)
    async def strict(self) -> None:
        await deployed[-1](self)

    async def pay(self) -> None:
        self.state = True

    async def _note(self, what: str) -> None:
        effects.append(what)


def steps(*names: str) -> Code:
    """Return a workflow that takes these steps. The one called "paid" waits for the payment."""

    async def code(actor: Any) -> None:
        for name in names:
            if name == "paid":
                await actor.context.until(lambda: actor.state, name=name)
            else:
                await actor.context.step(name, effects.append, name)

    return code


ORIGINAL = steps("reserve", "charge", "paid", "ship")


async def checked(new: Code, mode: str = "default", old: Code = ORIGINAL, count: int = 1) -> FullReport:
    deployed[:] = [old]
    async with cluster(1, hosts=[__name__]) as c:
        for key in range(count):
            await start(getattr(c.ref(Purchase, key), mode))
        await asyncio.sleep(3)
        await c.leave(0)
        deployed.append(new)
        effects.clear()
        report = await check(c.sim.store)
        assert not effects
        assert report.checked["runs"] == count
        return report


async def with_patch(actor: Any) -> None:
    if await actor.context.patched("fraud"):
        await steps("fraud")(actor)
    await ORIGINAL(actor)


async def with_mistake(actor: Any) -> None:
    await steps("reserve")(actor)
    raise KeyError("zip" + "!" * actor.context.key)


async def with_late_mistake(actor: Any) -> None:
    await steps("reserve", "charge")(actor)
    raise KeyError("zip" + "!" * actor.context.key)


async def with_mistake_in_saga(actor: Any) -> None:
    try:
        await with_late_mistake(actor)
    except KeyError:
        await actor.context.step("refund", actor._note, "refund")


async def with_broken_condition(actor: Any) -> None:
    await steps("reserve", "charge")(actor)
    await actor.context.until(lambda: actor.state.paid, name="paid")


async def with_endless_wait(actor: Any) -> None:
    await asyncio.Event().wait()


async def with_step_behind_endless_wait(actor: Any) -> None:
    await asyncio.gather(with_endless_wait(actor), steps("charge")(actor))


async def with_attribute_of_on_start(actor: Any) -> None:
    await actor.context.step("reserve", actor.client.upper)


async def with_misspelt_attribute(actor: Any) -> None:
    await actor.context.step("reserve", actor.clients.upper)


async def with_call_between_steps(actor: Any) -> None:
    await actor.context.me.pay()


async def with_save_between_steps(actor: Any) -> None:
    await actor.context.save()


async def with_node_id(actor: Any) -> None:
    actor.context.log.info("purchase begins", at=actor.context.node_id)
    await ORIGINAL(actor)


async def with_early_round(actor: Any) -> None:
    await actor.context.continue_as_new()


async def with_dropped_step(actor: Any) -> None:
    actor.context.is_recorded("reserve")
    await steps("charge", "paid")(actor)


async def with_dropped_step_beside_a_slow_task(actor: Any) -> None:
    await asyncio.gather(with_endless_wait(actor), steps("charge", "paid")(actor))


async def with_step_behind_a_slow_wait(actor: Any) -> None:
    """The replay gives up waiting for that step's outcome after five seconds, but the run is not blocked."""
    loop = asyncio.get_running_loop()
    answer = asyncio.Event()
    loop.call_later(20, answer.set, context=Context())  # as a thread would, outside the workflow

    async def reserve() -> None:
        await answer.wait()
        await steps("reserve")(actor)

    await asyncio.gather(reserve(), steps("charge", "paid")(actor))


async def with_new_sleep(actor: Any) -> None:
    await asyncio.sleep(10)
    await ORIGINAL(actor)


@simulated
@pytest.mark.parametrize(
    ("code", "mode", "kind", "words"),
    [
        (ORIGINAL, "strict", None, ""),
        (with_patch, "strict", None, ""),
        (with_new_sleep, "strict", None, ""),
        (steps("reserve", "charge", "paid", "pack"), "default", None, ""),
        (steps("reserve", "fraud", "charge", "paid"), "strict", "blocked", "is_recorded"),
        (steps("reserve", "fraud", "charge", "paid"), "default", "inserted", "'fraud'"),
        (steps("reserve", "charge", "mail", "paid"), "default", "inserted", "'mail'"),
        (steps("charge", "paid"), "default", "blocked", "is_recorded('reserve')"),
        (with_dropped_step, "default", None, ""),
        (with_dropped_step, "strict", None, ""),
        (with_dropped_step_beside_a_slow_task, "default", "blocked", "is_recorded('reserve')"),
        (with_step_behind_a_slow_wait, "default", "skipped", "'reserve'"),
        (steps("reserve", "charge"), "default", "skipped", "'paid'"),
        (with_mistake, "default", "blocked", "KeyError('zip')"),
        (with_late_mistake, "default", "raises", "KeyError: 'zip' (" + __file__),
        (with_mistake, "strict", "blocked", "KeyError"),
        (with_mistake_in_saga, "default", "raises", "'refund': KeyError"),
        (with_broken_condition, "strict", "raises", "condition: AttributeError"),
        (with_call_between_steps, "default", "blocked", "only a step may call"),
        (with_save_between_steps, "default", "blocked", "outside a step"),
        (with_early_round, "default", "blocked", "continue_as_new"),
        (with_step_behind_endless_wait, "strict", "blocked", "'reserve'"),
        (with_endless_wait, "default", "undecided", "no step"),
        (with_misspelt_attribute, "default", "blocked", "clients"),
        (with_misspelt_attribute, "strict", "blocked", "clients"),
        (with_attribute_of_on_start, "strict", "unchecked", "on_start"),
    ],
    ids=lambda value: getattr(value, "__name__", str(value)[:12]),
)
async def test_a_change_is_predicted(code: Code, mode: str, kind: str | None, words: str) -> None:
    report = await checked(code, mode)
    assert [problem.kind for _, problem in report.problems] == ([kind] if kind else [])
    assert all(words in problem.cause for _, problem in report.problems)
    assert report.exit_code == {None: 0, "inserted": 0, "skipped": 0, "unchecked": 0, "undecided": 2}.get(kind, 1)


@simulated
@pytest.mark.parametrize(
    ("names", "has_bare_call", "kind"),
    [
        (("charge", "paid"), False, "blocked"),
        (("mail", "debit", "paid"), False, "blocked"),
        (("mail", "debit", "paid"), True, "inserted"),
    ],
)
async def test_a_rollback_is_told_from_a_removed_branch(names: tuple[str, ...], has_bare_call: bool, kind: str) -> None:
    async def new(actor: Any) -> None:
        if has_bare_call:
            await actor.context.patched("provider")
        await steps(*names)(actor)

    async def patched(actor: Any) -> None:
        await steps("debit" if await actor.context.patched("provider") else "charge", "paid")(actor)

    assert [problem.kind for _, problem in (await checked(new, old=patched)).problems] == [kind]


@simulated
@pytest.mark.parametrize("mode", ["default", "strict"])
async def test_a_run_that_reads_its_node_id_is_no_finding(mode: str) -> None:
    report = await checked(with_node_id, mode, old=with_node_id)
    assert [problem.kind for _, problem in report.problems] == ["unchecked"]
    assert report.exit_code == 0


@simulated
async def test_exceptions_from_one_line_share_a_group() -> None:
    [group] = (await checked(with_late_mistake, count=8)).findings
    assert (group.class_name, group.count, len(group.keys)) == ("check.Purchase", 8, 5)


@simulated
async def test_stalled_replays_wait_concurrently() -> None:
    began = asyncio.get_running_loop().time()
    [group] = (await checked(with_step_behind_endless_wait, "strict", count=10)).findings
    assert group.count == 10
    assert asyncio.get_running_loop().time() - began < 60


@simulated
async def test_a_run_inside_a_lock_with_steps_of_every_kind_fits() -> None:
    async def code(actor: Any) -> None:
        context = actor.context
        context.log.info("replayed", id=context.message_id, caller=context.caller)
        await context.step("count", actor.lines.count)
        with contextlib.suppress(ValueError):
            await context.step("parse", int, "x")
        async with context.limiter("mails", 5, 1.0), context.semaphore("stock", 2):
            await context.step("method", actor._note, "method")
            await asyncio.gather(
                context.approval("refund"),
                context.sleep(3600, name="nap"),
                context.step("slow", asyncio.sleep, 3600, once=True),
            )

    assert (await checked(code, "strict", old=code)).problems == []


@simulated
async def test_a_replay_has_the_carried_variables_of_its_call() -> None:
    async def code(actor: Any) -> None:
        await steps(tenant.get(), "paid")(actor)

    deployed[:] = [code]
    async with cluster(1, hosts=[__name__], carry=[tenant]) as c:
        tenant.set("acme")
        await start(c.ref(Purchase, 1).strict)
        await asyncio.sleep(3)
        report = await check(c.sim.store, carry=[tenant])
        assert (report.checked["runs"], report.problems) == (1, [])


@simulated
@pytest.mark.parametrize("patch", ["fraud", "check for fraud"])
async def test_is_recorded_fits_the_runs_from_before_and_after_a_forgotten_patch(patch: str) -> None:
    async def repaired(actor: Any) -> None:
        run = current_run()
        assert run is not None
        assert run.is_recorded("fraud") == actor.context.is_recorded("fraud")
        if actor.context.is_recorded("fraud") or await actor.context.patched(patch):
            await steps("fraud")(actor)
        await ORIGINAL(actor)

    async def only_patched(actor: Any) -> None:
        if await actor.context.patched(patch):
            await steps("fraud")(actor)
        await ORIGINAL(actor)

    forgetful = steps("fraud", "reserve", "charge", "paid", "ship")
    effects.clear()
    async with cluster(1, hosts=[__name__]) as c:
        runs: dict[str, Any] = {}
        for key, code in {"before": ORIGINAL, "since": forgetful, "after": repaired}.items():
            deployed.append(code)
            runs[key] = await start(c.ref(Purchase, key).strict)
            await asyncio.sleep(3)
        await c.leave(0)
        for code, blocked in [(forgetful, ["before", "after"]), (only_patched, ["since"]), (repaired, [])]:
            deployed.append(code)
            assert {key for key, _ in (await check(c.sim.store)).problems} == set(blocked)
        await c.start(0)
        for key in runs:
            await c.ref(Purchase, key).pay()
        await asyncio.sleep(3)
    assert (effects.count("fraud"), effects.count("charge"), effects.count("ship")) == (2, 3, 3)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in [*range(1, 20), 1013])])
def test_generated_deployments_are_predicted(seed: int) -> None:
    assert violations(seed) == []

"""A state is gone from the moment at which it expires, and not before; an erasure comes last, and leaves nothing."""

from __future__ import annotations

import asyncio
import math
import random
import time
from typing import Any
from unittest import mock

import pytest

from ringcast import ConfigError, DurableActor, Node, handler, index, props, submit, tell, testing
from ringcast.runtime.durable.retention import rules
from ringcast.runtime.stores import MemoryStore, Write, Written

SPAN, YEAR = 100.0, 365 * 86400


class Report(DurableActor[int], name="gone.Report", expire_after=SPAN, idle_after=150):
    async def add(self, number: int) -> int:
        self.state += number
        return self.state

    @handler(background=True, timeout=1000)
    async def export(self) -> None:
        await asyncio.sleep(300)


class Code(Report, name="gone.Code", expire_after=SPAN, idle_after=150):
    by_value = index(lambda state: state)


class Notes(DurableActor[list[str]], name="gone.Notes"):
    async def note(self, text: str) -> list[str]:
        self.state += [text] if text else []
        return self.state

    async def follow(self) -> None:
        await self.context.subscribe(self.context.topic("offers", str, keep=3600), self.note)


class Profile(Notes, name="gone.Profile", mailbox=4):
    async def slowly(self, text: str) -> None:
        await asyncio.sleep(0.5)
        self.state.append(text)

    async def close(self) -> None:
        await self.context.delete_state()

    async def child(self) -> Any:
        return await self.context.spawn(props(Notes), name="notes")


def stored(c: testing.Cluster, word: str) -> list[str]:
    store: Any = c.sim.store
    found = [f"{id} {row}" for id, row in store._rows.items()]
    found += [f"{id} {item}" for id, items in store._items.items() for item in items.page(None, 10**6)]
    return [text for text in found if word in text]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))])
@testing.simulated
async def test_calls_and_queries_agree_with_a_model_without_the_sweep(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    if seed % 2 == 0:
        monkeypatch.setattr("ringcast.runtime.durable.retention.expiry.Expiry.look", mock.Mock())
    rng, saved, exports = random.Random(seed), dict[int, tuple[int, float]](), list[Any]()
    async with testing.cluster(1) as c:
        for _ in range(40):
            if (step := rng.choice(["add"] * 4 + ["ask", "wait", "wait", "export", "down"])) == "down" and not exports:
                await c.leave(0)
                await c.step_date(rng.choice([30, 200]))
                await c.start(0)
            elif step == "wait":
                await asyncio.sleep(rng.choice([20, 60]))
            while any(abs(due - time.time()) < 1 for _, due in saved.values()):  # noqa: ASYNC110
                await asyncio.sleep(1)
            saved = {key: one for key, one in saved.items() if one[1] > time.time()}
            exports, values = [one for one in exports if not one.done()], {key: one[0] for key, one in saved.items()}
            assert {one.key: one.state async for one in c.find(Code.by_value)} == values
            assert await c.count(Code.by_value) == len(values)
            code = c.ref(Code, key := rng.randrange(3))
            assert await c.read(code) == values.get(key)
            if step == "export":
                exports.append(asyncio.ensure_future(code.export()))
            elif step in ("add", "ask"):
                assert await code.add(step == "add") == values.get(key, 0) + (step == "add")
                saved |= {key: (values.get(key, 0) + 1, time.time() + SPAN)} if step == "add" else {}
        await asyncio.gather(*exports)


@pytest.mark.parametrize(("size", "step", "has_clock"), [(1, YEAR, True), (2, YEAR, False), (3, -YEAR, False)])
@testing.simulated
async def test_one_wrong_date_deletes_nothing(size: int, step: float, has_clock: bool) -> None:
    async with testing.cluster(size) as c:
        c.sim.store.clock = c.sim.store.clock if has_clock else None
        codes = [c.ref(Code, key) for key in range(6)]
        await asyncio.gather(*(code.add(1) for code in codes))
        await c.step_date(step, size - 1)
        await asyncio.sleep(70)
        assert [await c.node(size - 1).read(code) for code in codes] == [1] * 6
        assert [await code.add(step < 0) for code in codes] == [1 + (step < 0)] * 6
        await c.step_date(-step, size - 1)
        await asyncio.sleep(20)
        assert await c.count(Code.by_value) == 6
        assert not any("states have expired" in str(line) for line in c.sim.log)
        await asyncio.sleep(2 * SPAN)
        assert sum(node.stats()["states_expired"] for node in c.nodes) == 6
        assert any("states have expired" in str(line) for line in c.sim.log)


@testing.simulated
async def test_a_state_whose_key_is_too_long_to_expire_stays_beside_a_background_call() -> None:
    async with testing.cluster(1) as c:
        await (report := c.ref(Report, '"' * 900)).add(1)
        await asyncio.sleep(200)
        export = asyncio.ensure_future(report.export())
        await asyncio.sleep(2 * SPAN)
        assert await report.add(0) == 1
        await export


@testing.simulated
async def test_an_expiry_during_a_background_call_is_logged_once_and_without_the_key() -> None:
    async with testing.cluster(1) as c:

        def warnings() -> list[str]:
            return [str(entry) for entry in c.sim.log if "expired during a background call" in str(entry)]

        await c.ref(Report, "idle").add(1)
        await asyncio.sleep(2 * SPAN)
        assert warnings() == []
        reports = [c.ref(Report, key) for key in ("secret-1", "secret-2")]
        for report in reports:
            await report.add(1)
        await asyncio.gather(*(report.export() for report in reports))
        assert [await report.add(0) for report in reports] == [0, 0]
        (warning,) = warnings()
        assert "gone.Report" in warning
        assert "secret" not in warning


class StoreWithoutIndexes(MemoryStore):
    """The methods of `IndexStore` count only in the class that defines `write`."""

    async def write(self, write: Write) -> Written:
        return await super().write(write)


async def test_a_state_that_its_store_could_never_expire_is_refused() -> None:
    async with Node(discovery=[], hosts=[__name__], store=StoreWithoutIndexes()) as node:
        with pytest.raises(ConfigError, match=r"would keep its state for ever.*IndexStore"):
            await node.ref(Report, "a").add(1)
        assert await node.ref(Notes, "a").note("kept") == ["kept"]


def test_the_agreed_date_is_the_cautious_median() -> None:
    leads: list[list[float | None]] = [[], [1], [-9], [9], [-9, -9], [0, 9], [None], [None, -9], [None, 0]]
    bounds = [(0, 0), (0, 0), (-9, 0), (0, 9), (-9, -9), (0, 0), (-math.inf, 0), (-9, 0), (0, 0)]
    assert [rules.agreed(one, 2) for one in leads] == bounds


@testing.simulated
async def test_an_erasure_comes_after_what_was_sent_before_it() -> None:
    async def route(node: Node, key: str) -> None:
        profile = node.ref(Profile, key)
        for _ in range(3):
            await tell(profile.slowly, "street")
        asks = [submit(profile.slowly, "phone") for _ in range(8)]
        assert await node.erase(profile)
        await asyncio.gather(*asks)

    async with testing.cluster(2) as c:
        for number in range(2):
            await c.node(number).run(lambda node: route(node, "ann"))
            await asyncio.sleep(10)
            assert stored(c, "ann") == []


@testing.simulated
async def test_an_erasure_takes_cursors_and_durable_children_along() -> None:
    async with testing.cluster(2) as c:
        for key in ("ann", "bob"):
            await (profile := c.ref(Profile, key)).follow()
            await (child := await profile.child()).note(f"about {key}")
            await child.follow()
        assert await c.erase(c.ref(Profile, "ann"))
        await asyncio.sleep(10)
        assert stored(c, "ann") == []
        assert len(await c.node(0).run(lambda node: node.topic("offers", str, keep=3600).cursors())) == 2
        assert [await (await c.ref(Profile, key).child()).note("") for key in ("ann", "bob")] == [[], ["about bob"]]


@testing.simulated
async def test_a_cursor_goes_also_if_the_state_was_deleted_before_the_erasure() -> None:
    async with testing.cluster(1) as c:
        await (profile := c.ref(Profile, "ann")).follow()
        await profile.close()
        await c.erase(profile)
        await asyncio.sleep(10)
        assert stored(c, "ann") == []

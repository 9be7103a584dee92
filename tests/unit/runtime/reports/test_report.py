"""A node's report: its counters, its sampled durations, and that measuring changes nothing else."""

import asyncio
import sys
import time
import traceback
from collections import UserDict
from concurrent.futures import ThreadPoolExecutor
from typing import Any, cast

import pytest

from ringcast import Actor, CallTimeout, Node, Unreachable, WrongArguments, tell
from ringcast.runtime.activation.turns import timed
from ringcast.runtime.node.watchdog import Stall
from ringcast.runtime.reports import meter, shared_result, walk
from ringcast.runtime.reports.shapes import NodeReport
from ringcast.runtime.reports.validation import validator
from ringcast.runtime.routing.node_calls import NodeCalls
from ringcast.testing import cluster, simulated
from tests.unit.runtime.places import Place, raised
from tests.unit.runtime.reports.office import HOSTS, Clerk, Ledger, Printer, of_class, report

CLOCK = [0.0]


class Cheap(Actor):
    async def burn(self) -> None:
        CLOCK[0] += 1


class Dear(Actor):
    async def burn(self) -> None:
        CLOCK[0] += 9
        await self.context.ref(Cheap, 1).burn()


@pytest.fixture
def uncached(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_result, "KEPT", 0.0)


@simulated
async def test_samples_are_scaled_to_exact_counts_and_measuring_ends_by_itself() -> None:
    async def load(node: Node) -> None:
        for _ in range(5):  # first, so that no sample of these stands for the many calls of `work`
            await node.ref(Clerk, 2).read(0.3)
            await node.ref(Ledger, 1).add()
        for _ in range(1000):
            await node.ref(Clerk, 1).work(0.003)
        await node.stop(node.ref(Clerk, 1))
        await asyncio.sleep(1.1)  # into a second whose budget of samples is not spent

    async with cluster(1, hosts=HOSTS) as c:
        node = c.node(0)
        assert not node.node._host.instrument
        assert await report(node) is await report(node)
        await node.run(load)
        found = await report(node)
        assert validator(NodeReport)(found)
        clerks = of_class(found, "Clerk")
        assert (clerks["actors"], clerks["turns"]) == (1, 1005)
        assert clerks["handlers"]["work"]["counts"] == pytest.approx([0, 0, 1000, 0, 0, 0, 0])
        assert clerks["handlers"]["read"]["counts"] == [0, 0, 0, 0, 5, 0, 0]
        assert clerks["loop_seconds"] < 0.1
        assert clerks["calls"] is not None
        assert sum(clerks["calls"]["counts"]) == pytest.approx(1005, abs=10)
        assert found["store"]["saves"] == sum(found["store"]["save_seconds"]["counts"]) == 5
        assert node.node._host.instrument is not None
        await asyncio.sleep(meter.LINGER + 2)
        assert node.node._host.instrument is None


@pytest.mark.usefixtures("uncached")
async def test_loop_time_goes_to_the_class_that_spent_it(here: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timed, "monotonic", lambda: CLOCK[0])
    await here.node._instance.reports.report()
    for _ in range(500):
        await here.node.ref(Dear, 1).burn()
    found = await here.node._instance.reports.report()
    assert [of_class(found, name)["loop_seconds"] for name in ("Dear", "Cheap")] == pytest.approx([4500, 500])


@pytest.mark.usefixtures("uncached")
async def test_errors_are_the_same_while_measured_and_are_counted(place: Place) -> None:
    await asyncio.gather(place.owner._instance.reports.report(), place.node._instance.reports.report())
    clerk = place.node.ref(Clerk, 1)
    for method in ("ping", "ping", "read", "hurry"):
        assert type(await raised(getattr(clerk, method)(1, 2))) is WrongArguments
    assert type(await raised(clerk.work(CLOCK))) is TypeError  # type: ignore[arg-type]
    text = "".join(traceback.format_exception(await raised(clerk.fail())))
    assert "office.py" in text
    assert "timed.py" not in text
    assert type(await raised(clerk.hurry(60))) is CallTimeout
    assert type(await raised(place.node.ref(Printer, 1).ping())) is Unreachable
    assert (await place.node._instance.reports.report())["call_errors"] == {
        "WrongArguments": 4,
        "CallTimeout": 1,
        "Unreachable": 1,
    }


async def test_equal_warnings_are_counted_on_their_own_node(there: Place) -> None:
    clerk = there.node.ref(Clerk, 1)
    for _ in range(3):
        await tell(clerk.fail)
    await clerk.ping()
    found = await there.owner._instance.reports.report()
    [warning] = [one for one in found["warnings"] if one["actor"]]
    assert (warning["event"], warning["times"], of_class(found, "Clerk")["failures"]) == ("actor failed", 3, 3)
    assert found["actors"][0].get("failing") == {"why": "ConnectionError: the mail server is down", "starts_in": None}
    assert not [one for one in (await there.node._instance.reports.report())["warnings"] if one["actor"]]


async def test_actors_run_between_the_slices_of_a_report(here: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(walk, "SLICE", 0.0)
    for key in range(10 * walk.BATCH):
        await here.node.ref(Clerk, key).ping()
    pending, iterations = asyncio.create_task(here.node._instance.reports.report()), 0
    while not pending.done():
        iterations += 1
        await asyncio.sleep(0)
    assert iterations > 10
    assert of_class(pending.result(), "Clerk")["turns"] == 10 * walk.BATCH


async def test_a_listing_has_each_lasting_actor_once_while_others_start_and_end(
    here: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(walk, "SLICE", 0.0)
    monkeypatch.setattr(walk, "BATCH", 4)
    node, ended = here.node, [key for step in range(10) for key in (step, 199 - step)]
    for key in range(200):
        await node.ref(Clerk, key).ping()
    pending = asyncio.create_task(node._instance.reports.answer("actors", {}))
    for key in ended:
        await asyncio.sleep(0)
        await node.stop(node.ref(Clerk, key))
        await node.ref(Clerk, 200 + key).ping()
    found = await pending
    names = {row["actor"] for row in found["actors"]}
    assert found["total"] == len(names)
    assert names >= {f"office:Clerk[{key}]" for key in range(10, 190)}


def test_no_part_of_a_node_replaces_the_rpc_handler_of_another(monkeypatch: pytest.MonkeyPatch) -> None:
    class Handlers(UserDict[str, object]):
        def __setitem__(self, name: str, handler: object) -> None:
            assert name not in self
            super().__setitem__(name, handler)

    def keep(*_: object) -> Handlers:
        return handlers

    handlers = Handlers()
    monkeypatch.setattr(NodeCalls, "rpc_handlers", property(keep, cast("Any", keep)), raising=False)
    Node(discovery=[])
    assert {"observe", "report"} <= handlers.keys()


async def test_another_thread_sees_the_line_that_blocks_the_loop(here: Place) -> None:
    def watch() -> Stall:
        while (stall := here.node._instance.watchdog.stall()) is None:
            time.sleep(0.01)
        return stall

    with ThreadPoolExecutor(1) as pool:
        stall, line = pool.submit(watch).result(), sys._getframe().f_lineno
    assert stall.at.endswith(f"test_report.py:{line}")
    assert here.node._instance.watchdog.longest_stall() > 0

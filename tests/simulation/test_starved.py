"""Nodes that lack CPU time are slow, but they blame neither their store nor the network, and they form one cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from unittest import mock

import pytest

from ringcast import Actor, Node
from ringcast.discovery.storage.row_requests import RowRequests
from ringcast.discovery.transport import dropouts, sockets
from ringcast.runtime.simulation.loop import VirtualLoop
from ringcast.testing import Cluster, ClusterNode, cluster, run, simulated
from tests.simulation.shared_cpu import SharedCpu


class Bell(Actor, name="starved.Bell"):
    """Makes the nodes hosts, since only the paths to those are checked."""

    async def ring(self) -> None: ...


async def is_ready(node: Node) -> bool:
    return node.ready


def is_logged(c: Cluster, words: str) -> bool:
    return any(words in f"{entry.event} {entry.values}" for entry in c.sim.log)


def slow_down(node: ClusterNode, seconds: float) -> Callable[[], None]:
    """Make each iteration of a node's membership loop take so long. Return the function that ends this."""
    thread = node.node._instance.membership._thread
    assert thread is not None
    loop = thread.loop
    assert isinstance(loop, VirtualLoop)
    is_slow = True

    def compute() -> None:
        if is_slow:
            loop.block(seconds)
            loop.call_soon(compute)

    def end() -> None:
        nonlocal is_slow
        is_slow = False

    thread.call(compute)
    return end


def test_an_applicant_whose_entry_is_late_is_not_refused_as_a_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    ask = RowRequests.ask

    async def story() -> None:
        async with cluster(1, split_brain="store") as c:
            wins_from = c.now + 8

            def lose_the_race(requests: RowRequests, new: object) -> None:
                loop = c.sim.world.current
                assert loop is not None
                is_lost = loop.name.startswith("node-1") and c.now < wins_from
                ask(requests, None if is_lost else new)  # type: ignore[arg-type]

            monkeypatch.setattr(RowRequests, "ask", lose_the_race)
            await c.add()
            await c.settled()
            assert is_logged(c, "stays apart"), "the member has refused it meanwhile"

    run(story, keeps_log=True)


def test_a_slow_dialler_reports_no_path_and_advises_longer_leases(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story() -> None:
        async with cluster(3, split_brain="store") as c:
            slow, healthy = c.node(2), {member.identity for member in c.node(0).members[:2]}
            cpu = SharedCpu(c, monkeypatch, cores=None)
            end = slow_down(slow, 0.9)
            for _ in range(14):
                slow.node._instance.membership.dial_failed(c.node(0).members[0].address)
                await asyncio.sleep(1)
            end()
            assert cpu.received["Unreached"] == 0
            assert not is_logged(c, "cannot connect to member")
            assert is_logged(c, "profile=wan")
            await c.settled()
            assert healthy <= {member.identity for member in c.node(0).members}, "a slow node evicts no healthy one"

    run(story, keeps_log=True)


@simulated
async def test_a_slow_voter_is_spared_the_probes_for_a_dropout_until_it_has_recovered() -> None:
    async with cluster(2) as c:
        view = c.node(0).view
        with mock.patch.object(dropouts, "connected", wraps=sockets.connected) as probe:
            end = slow_down(c.node(1), 0.7)
            await asyncio.sleep(20)
            end()
        assert probe.call_args_list == [mock.call(view.members[1].address)]

        await asyncio.sleep(10)
        await c.partition([0], [])
        await asyncio.sleep(2)
        await c.heal()
        await asyncio.sleep(0.2)
        assert all(node.has_lease for node in c.nodes)
        assert c.node(0).view == view


@simulated
async def test_a_member_that_has_just_lost_its_power_does_not_keep_a_newcomer_out() -> None:
    async with cluster(3) as c:
        await c.power_off(2)
        await c.add()
        assert await c.settled() < 6


@simulated
async def test_nodes_that_are_throttled_all_at_once_keep_their_view() -> None:
    async with cluster(3) as c:
        before = c.node(0).view
        for _ in range(8):
            for node in c.nodes:
                await c.pause(node)
            await asyncio.sleep(1.2)
            for node in c.nodes:
                await c.resume(node)
            await asyncio.sleep(0.05)
        await c.settled()
        assert c.node(0).view == before


@pytest.mark.slow
def test_slow_nodes_that_start_together_let_a_founder_keep_the_row(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story() -> None:
        async with cluster(0, split_brain="store") as c:
            cpu = SharedCpu(c, monkeypatch, cores=0.08)
            starts = asyncio.gather(*(c.add() for _ in range(10)))
            await asyncio.sleep(70)
            takeovers = sum(is_founding(entry.event, entry.values) for entry in c.sim.log) - 1
            cpu.cores = None
            await starts
            await c.settled()
            assert takeovers <= 2
            assert all([await node.run(is_ready) for node in c.nodes])

    def is_founding(event: str, values: dict[str, object]) -> bool:
        match values.get("members"):
            case [str()]:
                return event == "view"
            case _:
                return False

    run(story, keeps_log=True)

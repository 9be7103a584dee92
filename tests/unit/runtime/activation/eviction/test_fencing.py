"""Fencing a node ends its activations and suppresses their further effects."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from ringcast import MAYBE_EXECUTED, NOT_SENT, Actor, Local, Node, Unreachable, props, submit, tell
from ringcast._timing.clock import boot_time
from ringcast.actors.verbs import watching
from tests.unit.runtime.leases import no_lease
from tests.unit.runtime.places import Place, eventually, gates, new_cluster, raised


class Guest(Actor):
    def __init__(self) -> None:
        self.notes: list[Any] = []

    async def note(self, what: Any) -> int:
        gates.seen.append(what)
        self.notes.append(what)
        return len(self.notes)

    async def cling(self, gate: str, other: Guest) -> str:
        """Ignore cancellation, then attempt every kind of effect."""
        try:
            await gates.passing(gate)
        except asyncio.CancelledError:
            gates.mark("cancelled")
        refused = [
            await raised(other.note("asked")),
            await raised(tell(other.note, "told")),
            await raised(self.context.spawn(props(Guest))),
            await raised(self.context.watch(other)),
        ]
        try:
            self.context.after(0, self.note, "timer")
        except Unreachable as error:
            refused.append(error)
        gates.seen.append(refused)
        return "an answer from the dead"

    async def block(self, gate: str) -> None:
        await gates.passing(gate)

    async def invite(self, count: int) -> None:
        for number in range(count):
            await self.context.spawn(props(Guest), str(number))

    async def on_stop(self, reason: str) -> None:
        gates.seen.append(f"stopped: {reason}")


class Landlord(Guest):
    pass


def fence(node: Node) -> None:
    """Fence the node as the membership does: close the gate and the partitions, then notify the loop."""
    gate, me = node._parts.gate, node._membership.me
    gate.shut()
    for share in node._membership.shares.values():
        share.open = share.opening = share.draining = 0
    node._instance.cluster_events._fence(replace(me, incarnation=me.incarnation))


async def test_running_calls_are_answered_and_old_turns_have_no_effects(place: Place) -> None:
    guest, other = place.node.ref(Guest, "g"), place.node.ref(Guest, "other")
    assert await guest.note("before") == 1
    running = submit(guest.cling, "gate", other)
    await gates.entered("gate")
    queued = submit(guest.note, "queued")
    cell = next(cell for cell in place.owner._host.cells() if cell.current is not None)
    await eventually(lambda: bool(cell.queue))
    gates.seen.clear()
    fence(place.owner)
    error = await raised(running)
    assert isinstance(error, Unreachable)
    assert error.certainty is MAYBE_EXECUTED
    await eventually(lambda: bool(gates.seen) and isinstance(gates.seen[0], list))
    assert gates.has_entered("cancelled")
    refused = gates.seen.pop(0)
    assert len(refused) == 5
    assert all(isinstance(error, Unreachable) and error.certainty is NOT_SENT for error in refused), refused
    await eventually(lambda: gates.seen == ["stopped: lost"])
    assert not queued.done(), "it waits: nothing is open here any more"
    assert cell.actor is None
    place.owner._membership.reshare()  # as the next view does
    assert await queued == 1, "a new activation, whose memory is empty"


async def test_spawned_actors_are_lost(here: Place) -> None:
    guest = await here.node.spawn(props(Guest), on=Local())
    assert await guest.note(1) == 1
    async with watching(guest) as ended:
        fence(here.node)
        assert await ended == "lost"
    assert isinstance(await raised(guest.note(2)), Exception)


async def test_the_gate_stays_shut_until_all_is_stopped(here: Place) -> None:
    """The lease after rejoining must not release the output of a fenced handler."""
    node = here.node
    gate = node._parts.gate
    guest = node.ref(Guest, "g")
    running = submit(guest.block, "gate")
    await gates.entered("gate")
    gate.shut()
    await eventually(lambda: gate._granted > 0)  # the membership has renewed the lease meanwhile
    assert not gate.is_open
    gates.let_go("gate")
    await eventually(lambda: node._parts.lease_watch.is_waiting)
    assert not running.done()
    node._instance.cluster_events._fence(node._membership.me)
    error = await raised(running)
    assert isinstance(error, Unreachable)
    assert error.certainty is MAYBE_EXECUTED
    assert gate.is_open
    assert node._parts.lease_watch.is_waiting is False


async def test_fencing_drops_buffered_replies_and_keeps_other_messages(there: Place) -> None:
    """Fencing drops the replies buffered in links, but keeps other messages that wait in routes."""
    guest = there.node.ref(Guest, "g")
    running = submit(guest.block, "gate")
    await gates.entered("gate")
    with no_lease(there.owner):
        gates.let_go("gate")
        await eventually(lambda: there.owner._parts.lease_watch.is_waiting)
        fence(there.owner)
        error = await raised(running)
        assert isinstance(error, Unreachable)
        assert error.certainty is MAYBE_EXECUTED
    assert there.owner.stats()["effects_suppressed"] == 1


async def test_many_actors_are_fenced_in_slices_behind_a_shut_gate(place: Place) -> None:
    owner, many = place.owner, 100
    guests = [place.node.ref(Guest, key) for key in range(many)]
    await asyncio.gather(*(guest.note("before") for guest in guests))
    running = [submit(guests[0].block, "first"), submit(guests[-1].block, "last")]
    await gates.entered("first")
    await gates.entered("last")
    old, decided = owner._host.cells(), asyncio.Future[bool]()
    gates.seen.clear()
    fence(owner)
    owner._parts.gate.grant(boot_time() + 60)  # the next incarnation's lease
    owner._instance.cluster_events.from_thread(lambda: decided.set_result(any(cell.is_registered for cell in old)))
    gates.let_go("last")  # this turn ends before its cell's slice
    meanwhile, counts = submit(owner.ref(Guest, many - 2).note, "meanwhile"), set[int]()
    while count := sum(cell.is_registered for cell in old):
        assert not owner._parts.gate.is_open
        counts.add(count)
        await asyncio.sleep(0)
    assert len(counts) > 3
    assert not await decided, "later decisions of the membership wait for the fence"
    for call in running:
        error = await raised(call)
        assert isinstance(error, Unreachable)
        assert error.certainty is MAYBE_EXECUTED
    await eventually(lambda: gates.seen == ["stopped: lost"] * many)
    owner._membership.reshare()
    assert await meanwhile == 1


async def test_a_tree_is_fenced_in_slices_from_its_top(here: Place) -> None:
    node, many = here.node, 100
    await node.ref(Guest, 0).note("the children's class is walked first")
    await (await node.spawn(props(Landlord))).invite(many)
    old = node._host.cells()
    gates.seen.clear()
    fence(node)
    assert not next(cell for cell in old if cell.actor_class.actor.cls is Landlord).is_registered
    await node.spawn(props(Guest), on=Local())
    counts = set[int]()
    while node._instance.cluster_events._is_fencing:
        counts.add(node._host.count())
        await asyncio.sleep(0)
    assert len(counts) > 3
    assert node._host.count() == 0, "also the actor that was spawned during the fence has ended"
    await eventually(lambda: gates.seen == ["stopped: lost"] * len(old))
    assert node.stats()["restarts"] == node.stats()["register_rows"] == 0


async def test_a_node_whose_fence_fails_stops(monkeypatch: pytest.MonkeyPatch) -> None:
    async with Node(cluster=new_cluster(), discovery=[]) as node:
        await node.ref(Guest, "g").note("before")
        with monkeypatch.context() as patch:
            patch.setattr("ringcast.runtime.activation.cell.Cell.cancel_timers", Mock(side_effect=AttributeError))
            fence(node)
        await eventually(lambda: node._instance.state == "stopped")

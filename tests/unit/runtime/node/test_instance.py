"""A node's instances: each is made anew, and its services hear of its life in one order."""

from __future__ import annotations

from collections.abc import Awaitable

from ringcast import Actor, Node, View
from ringcast.runtime.node.services import Service
from tests.unit.runtime.places import eventually, new_cluster


class Sleeper(Actor):
    async def wake(self) -> None:
        pass


class Noting(Service):
    """Notes each event, with the number of actors that run at that time."""

    def __init__(self, name: str, node: Node, notes: list[tuple[str, str, float]]) -> None:
        self.name, self.node, self.notes = name, node, notes

    def note(self, event: str) -> None:
        self.notes.append((event, self.name, self.node.stats()["actors"]))

    def view_changed(self, view: View) -> None:
        self.note("view")

    def fenced(self) -> None:
        self.note("fenced")

    async def prepare_to_leave(self, max_wait: float) -> None:
        self.note("prepare")

    async def drain(self, max_wait: float, actors: Awaitable[object]) -> None:
        await actors
        self.note("drained")

    async def leave(self, max_wait: float) -> None:
        self.note("leave")

    async def stop(self, why: str) -> None:
        self.note("stop")

    def stats(self) -> dict[str, int]:
        return {self.name: 7}


async def test_services_hear_of_a_view_and_a_fence_in_order_and_of_the_end_in_reverse() -> None:
    node = Node(cluster=new_cluster(), discovery=[])
    notes: list[tuple[str, str, float]] = []
    node._parts.services = [*node._parts.services, Noting("a", node, notes), Noting("b", node, notes)]
    async with node:
        assert notes[:2] == [("view", "a", 0), ("view", "b", 0)]
        assert {"a", "b", "clients", "tasks_run"} <= node.stats().keys()
        await node.ref(Sleeper, 1).wake()
        node._membership.dissolve("a test fences its node")
        await eventually(lambda: ("fenced", "b", 0) in notes and node.ready, 20)
        await node.ref(Sleeper, 1).wake()
    assert [note for note in notes if note[0] != "view"] == [
        *[("fenced", name, 0) for name in "ab"],
        *[("prepare", name, 1) for name in "ba"],
        *[(event, name, 0) for event in ("drained", "leave", "stop") for name in "ba"],
    ]


async def test_a_second_lifespan_keeps_nothing_of_the_first_but_its_refs() -> None:
    node = Node(cluster=new_cluster(), discovery=[])
    ref = node.ref(Sleeper, 1)
    async with node.lifespan(None):
        first, events = node.id, node.events()
        await ref.wake()
    async with node.lifespan(None):
        assert (node.id != first, node.stats()["activations"]) == (True, 0)
        assert all(getattr(event, "member", None) not in node.members for event in [one async for one in events])
        await ref.wake()

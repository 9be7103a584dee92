"""Routes keep their credit and their order while a link is held back, released or reconnected."""

from __future__ import annotations

import asyncio

from ringcast import submit, tell
from ringcast.runtime.transport import frames as wire
from tests.unit.runtime.places import REMOTE, Place
from tests.unit.runtime.routing.test_moving_routes import Page, owned_by, two_hosts
from tests.unit.runtime.simulated_places import in_virtual_time


async def test_held_messages_follow_their_actor_to_the_sending_node() -> None:
    async with two_hosts() as (one, two):
        _, page = await owned_by(two, one)
        await page.notes()
        link = one._parts.peers.links[two.id]
        link.hold_back("the test", True)
        calls = [submit(page.note, what) for what in "abc"]
        leaving = asyncio.create_task(two.leave())
        assert await asyncio.gather(*calls) == [1, 2, 3]
        link.hold_back("the test", False)
        await leaving


@in_virtual_time(REMOTE)
async def test_a_route_that_slept_through_a_hold_obeys_the_next_one(place: Place) -> None:
    used, idle = place.node.ref(Page, "used"), place.node.ref(Page, "idle")
    await asyncio.gather(used.notes(), idle.notes())
    link = place.node._parts.peers.links[place.owner.id]
    link.hold_back("the test", True)
    link.hold_back("the test", False)
    await used.notes()
    link.hold_back("the test", True)
    calls = [submit(page.note, what) for page in (used, idle) for what in "ab"]
    await asyncio.sleep(1)
    assert not any(call.done() for call in calls)
    link.hold_back("the test", False)
    assert await asyncio.gather(*calls) == [1, 2, 1, 2]


@in_virtual_time(REMOTE)
async def test_a_new_connection_gives_an_idle_route_its_whole_window(place: Place) -> None:
    page = place.node.ref(Page, "idle")
    for _ in range(wire.WINDOW):
        await tell(page.repeat, "lost")
    link = place.node._parts.peers.links[place.owner.id]
    assert link.connection is not None
    link.down(link.connection, "closed by the test")
    await place.node.ref(Page, "other").notes()
    await tell(page.repeat, "sent")
    (route,) = [route for route in link.routes if route.key == "idle"]
    assert (route.credit, route.hidden_credit) == (wire.WINDOW - 1, 0)

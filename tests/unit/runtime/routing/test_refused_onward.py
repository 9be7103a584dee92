"""A message was sent on to the actor's new owner, which cannot take it in: the node that had asked hears of it."""

from __future__ import annotations

from tests.unit.runtime.routing.test_handing_over import Brittle, fails_alone


async def test_who_had_asked_from_a_third_node_is_told() -> None:
    await fails_alone([lambda: Brittle(2)], None)

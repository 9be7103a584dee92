"""An unexpected error with a message that has waited for a view."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import Actor, CallError, Node, submit, tell
from ringcast.runtime.routing.early_messages import EarlyMessage, EarlyMessages
from ringcast.testing import cluster, simulated


class Bell(Actor):
    async def ring(self) -> str:
        return "rung"


@simulated
async def test_its_sender_hears_of_it(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(early: EarlyMessage) -> None:
        raise MemoryError

    async def scenario(node: Node) -> None:
        calls = [submit(node.ref(Bell, key).ring) for key in range(10)]
        for key in range(10):
            await tell(node.ref(Bell, key).ring)
        outcomes.extend(await asyncio.gather(*calls, return_exceptions=True))

    outcomes: list[object] = []
    async with cluster(2) as c:
        hold = EarlyMessages.hold

        def hold_and_fail(self: EarlyMessages, early: EarlyMessage) -> None:
            monkeypatch.setattr(self, "_place", fail)
            hold(self, early)

        monkeypatch.setattr(EarlyMessages, "hold", hold_and_fail)
        monkeypatch.setattr(
            EarlyMessages, "is_early", lambda self, actor_class, key, view: actor_class.name.endswith("Bell")
        )
        await c.node(0).run(scenario)
        errors = [outcome for outcome in outcomes if outcome != "rung"]
        assert errors
        assert all(isinstance(error, CallError) and "MemoryError" in str(error) for error in errors)
        await asyncio.sleep(1)
        assert sum(node.stats()["dead_letters"] for node in c.nodes) == len(errors)

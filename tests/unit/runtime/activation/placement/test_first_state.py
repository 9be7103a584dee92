"""A durable class that would discard its stored state is refused before it saves, and `check` says so."""

from __future__ import annotations

import pytest

from ringcast import ActorStopped
from ringcast.runtime.stores import MemoryStore
from ringcast.testing import simulated
from tests.unit.runtime.check.in_memory import check
from tests.unit.runtime.durable.deployments import deployed, imported, undeploy

__all__ = ["undeploy"]


def counter(body: str = "", kind: str = "int") -> str:
    return f"""
class Counter(DurableActor[{kind}], name="first.Counter"):
    async def add(self):
        self.state = self.state + ([1] if isinstance(self.state, list) else 1)
        return self.state if isinstance(self.state, int) else len(self.state)
    {body}
"""


async def add(store: MemoryStore, source: str) -> int:
    async with deployed(store, shop=source) as (node, shop):
        return int(await node.ref(shop.Counter, 1).add())


@pytest.mark.parametrize(
    ("body", "kind"),
    [
        ("def __init__(self): self.state = []", "list"),
        ("def __init__(self): self.state = 0", "int"),
        ("def __init__(self): self._reset()\n    def _reset(self): self.state = []", "list"),
        ("state = 10", "int"),
    ],
)
@simulated
async def test_a_class_that_discards_its_state_is_refused(body: str, kind: str) -> None:
    store = MemoryStore("shop")
    for count in (1, 2):  # without a stored state, and with one
        with pytest.raises(ActorStopped, match=r"TypeError.*initial_state"):
            await add(store, counter(body, kind))
        if count == 2 or "_reset" not in body:
            with imported(shop=counter(body, kind)):
                [finding] = (await check(store, hosts=["shop"])).findings
            assert "initial_state" in finding.cause
        assert await add(store, counter(kind=kind)) == count


@pytest.mark.parametrize(
    "body",
    [
        "def __init__(self): self.state = max(self.state, 0)",
        "def __init__(self):\n        if self.state < 0: self.state = 0",
        "def __init__(self): self.cache = {}",
        "state: int",
        "state: int = 0",
        "state = 0\n    def initial_state(self): return type(self).state",
    ],
)
@simulated
async def test_a_class_that_keeps_its_state_works(body: str) -> None:
    store = MemoryStore("shop")
    for count in (1, 2):
        with imported(shop=counter(body)):
            assert (await check(store, hosts=["shop"])).findings == []
        assert await add(store, counter(body)) == count

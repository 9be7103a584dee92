"""`Node.keys`."""

from __future__ import annotations

from pathlib import Path
from uuid import UUID

import pytest

from ringcast import Actor, DurableActor, Node, StoreError, props
from ringcast.runtime.durable.access import node_store


class Lot(DurableActor[int], name='test.Lot"%é'):
    async def bid(self, amount: int) -> None:
        self.state = amount

    async def close(self) -> None:
        await self.context.delete_state()


class Lots(Lot, name='test.Lot"%és'):
    pass


class Visitor(Actor):
    pass


async def test_the_stored_keys_of_one_class_are_listed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_store, "PAGE", 2)
    keys, store = ("1", 1, b"\xff", UUID(int=5), ("ä", 2), "k" * 1000, bytes(700)), f"sqlite:///{tmp_path}/lots.db"
    async with Node(discovery=[], store=store) as node:
        for key in (*keys, "closed"):
            await node.ref(Lot, key).bid(1)
        await node.ref(Lot, "closed").close()
        await node.ref(Lot, "unchanged").bid(0)
        await node.ref(Lots, "other").bid(1)
        await (await node.spawn(props(Lot), name="spawned")).bid(1)
    async with Node(discovery=[], store=store) as node:
        assert sorted([repr(key) async for key in node.keys(Lot)]) == sorted(map(repr, keys))
        assert node.stats()["state_claims"] == 0
        with pytest.raises(TypeError, match="only a DurableActor"):
            await anext(node.keys(Visitor))  # type: ignore[arg-type]


@pytest.mark.parametrize("too_long", [bytes(750), "\\" * 750], ids=["bytes", "escaped"])
async def test_an_incomplete_listing_raises_after_its_last_key(too_long: bytes | str) -> None:
    async with Node(discovery=[], store="memory:") as node:
        for key in ("a", too_long, "z"):
            await node.ref(Lot, key).bid(1)
        keys = node.keys(Lot)
        assert {await anext(keys), await anext(keys)} == {"a", "z"}
        with pytest.raises(StoreError, match="all keys but 1"):
            await anext(keys)
        await node.ref(Lot, too_long).close()
        assert {key async for key in node.keys(Lot)} == {"a", "z"}

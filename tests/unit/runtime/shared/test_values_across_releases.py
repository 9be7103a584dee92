"""Values with fields that only newer code knows, as older code reads them and writes them back."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import pytest

from ringcast import Node, StoreError
from tests.unit.runtime.shared.one_node import on_one_node
from tests.unit.runtime.shared.queues.test_queue_commands import fail_once
from tests.unit.runtime.shared.queues.test_queues import taken


@dataclass
class Old:
    to: str = ""


@dataclass(slots=True)
class OldSlotted:
    to: str = ""


@dataclass
class New:
    to: str = ""
    copies: list[str] = field(default_factory=list[str])


@dataclass
class Renamed:
    address: str = ""


@on_one_node
async def test_a_new_field_of_a_dicts_value_survives_older_code(node: Node) -> None:
    new = node.dict("mails", New)
    for cls in (Old, OldSlotted):
        old: Any = node.dict("mails", cls)
        changes: list[tuple[Any, Callable[[Any], object]]] = [
            (old.update, lambda mail: setattr(mail, "to", "eve")),
            (old.update, lambda mail: dataclasses.replace(mail, to="eve")),
            (old.transform, lambda mail: type(mail)("eve")),
        ]
        for change, fn in changes:
            await new.set("k", New("ann", ["bob"]))
            await change("k", fn)
            assert await new.get("k") == New("eve", ["bob"])
        await old.set("moved", await old.pop("k"))
        assert await new.get("moved") == New("eve", ["bob"])
    with pytest.raises(StoreError, match="renamed"):
        await node.dict("mails", Renamed).get("moved")
    with pytest.raises(StoreError, match="stored as a OldSlotted, and only fits New"):
        await node.dict("mails", New | Old).get("moved")


@on_one_node
async def test_a_new_field_of_an_item_or_message_survives_older_code(node: Node) -> None:
    old, new = node.queue("mails", Old, tries=1), node.queue("mails", New)
    await new.put(New("ann", ["bob"]))
    await fail_once(old)
    assert [await old.retry(one) async for one in old.failed()] == [True]
    await node.topic("sent", Old, keep=60).publish(mail := await taken(old))
    async with node.topic("sent", Old, keep=60).subscribe(cursor="relay") as inbox:
        await old.put(await anext(inbox))
    assert (mail, await taken(new)) == (Old("ann"), New("ann", ["bob"]))
    await old.put(Old("eve"))
    assert await taken(new) == New("eve", [])


@on_one_node
async def test_high_schemas_are_told_apart(node: Node) -> None:
    await node.dict("mails", Old, schema=20240101).set("k", Old("ann"))
    renamed = node.dict("mails", Renamed, schema=20250101, migrate=lambda old, _: {"address": old["to"]})
    assert await renamed.get("k") == Renamed("ann")

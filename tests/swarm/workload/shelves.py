"""Two releases of a module whose durable actors store other types."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from ringcast import Node

from ..record import Retyping, TypeChange, record
from .operations import attempt

MODULE = "swarm_shelves"

CHANGES = (
    TypeChange("list[int]", "[1, 2]", "tuple[int, ...]", "(1, 2)"),
    TypeChange("set[int]", "{1}", "frozenset[int]", "frozenset({1})"),
    TypeChange("dict[str, int]", "{'a': 2}", "Counter[str]", "Counter({'a': 2})"),
    TypeChange("list[str]", "['red']", "list[Color]", "[<Color.RED: 'red'>]"),
    TypeChange("int", "7", "int | str", "7"),
    TypeChange("int", "7", "str", None),
    TypeChange("float", "1.5", "int", None),
    TypeChange("str", "'blue'", "Color", None),
    TypeChange("list[int]", "[2, 1, 2]", "set[int]", None),
    TypeChange("dict[str, str]", "{'a': '1'}", "dict[str, int]", None),
)

PLACES = ("state", "items")

_HEAD = """
from collections import Counter

class Color(enum.StrEnum):
    RED = "red"
"""

_SHELF = """
@dataclass
class Box{number}:
    content: {annotation} | None = None

class Shelf{number}(DurableActor[Box{number}], name="swarm.Shelf{number}"):
    items = stored_dict(str, {annotation})

    async def put(self) -> None:
        if self.context.key == "state":
            self.state.content = {value}
        else:
            await self.items.set("content", {value})

    async def show(self) -> str:
        return repr(self.state.content if self.context.key == "state" else await self.items.get("content"))
"""


def source_of(changes: Iterable[TypeChange], *, is_new: bool) -> str:
    """Return the module of one release, which has a class for each change."""
    shelves = (
        _SHELF.format(number=CHANGES.index(change), annotation=change.new if is_new else change.old, value=change.value)
        for change in changes
    )
    return "".join((_HEAD, *shelves))


def _shelf(node: Node, module: Any, change: TypeChange, place: str) -> Any:
    return node.ref(getattr(module, f"Shelf{CHANGES.index(change)}"), place)


async def put(module: Any, changes: Iterable[TypeChange], node: Node) -> None:
    for change in changes:
        for place in PLACES:
            await _shelf(node, module, change, place).put()


async def read(module: Any, changes: Iterable[TypeChange], node: Node, *, is_new: bool) -> None:
    for change in changes:
        for place in PLACES:
            retyping = Retyping(change=change, place=place, expected=change.converted if is_new else change.value)
            record.retypings.append(retyping)
            with attempt(retyping):
                retyping.found = await _shelf(node, module, change, place).show()

"""Every kind of value, in every place that stores one, under every change of its class; forwards and back.

Four releases take turns on one store: old, new, old, new. The first two each store a value in every cell, and all later
ones read what is there. A cell must hold the right value or raise an error that names the cause. Its writer reads it
after the other release has, which shows that the data was left alone. `expected` is the table of docs/guides/values.md.
"""

from __future__ import annotations

import asyncio
import functools
import gc
import itertools
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest

from ringcast import Node, NodeConfig, testing
from ringcast._timing.repeated_lines import RepeatedLines
from ringcast.runtime.codec.codec import Codec
from ringcast.runtime.durable.access.node_store import NodeStore
from ringcast.runtime.durable.rows import value_format
from ringcast.runtime.durable.rows.row_format import RowFormat
from ringcast.runtime.durable.rows.value_format import ValueFormat
from ringcast.runtime.stores import MemoryStore
from tests.unit.runtime.codec.releases import ADDING, CHANGES, KINDS, PLACES, SHAPES, Cell, Release, Seen

Subject = tuple[str, str]

SUBJECTS = list(itertools.product(KINDS, SHAPES))
CALLS = ("sent", "reminder", "reply")
"""The places without a declared type, and so without a schema."""
REPLACED = ("state", "stored_dict", "dict")
"""The places in which older code replaces a value."""
RENAMED = "field '(cents|amount)' that the class lacks, and lacks its field '(cents|amount)'"


@pytest.fixture(autouse=True)
def undeploy(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(RepeatedLines.offer, "__defaults__", (10_000,))  # the burst: errors are read from the log
    yield
    gc.collect()  # so that no later node hosts the actors of a release


def has_fields(cell: Cell) -> bool:
    """Return whether a cell's record has fields that go by their names."""
    return cell.kind not in ("tuple", "enum", "registered")


def is_storable(cell: Cell, change: str | None) -> bool:
    """Return whether a release can store a cell's value. A state that is one record class takes no subclass."""
    is_widened = change in ("widen", "widen and use")
    return is_widened or not (cell.place == "state" and cell.shape == "subclass" and has_fields(cell))


def expected(cell: Cell, change: str, stored: Seen) -> Seen | str:
    """Return what the release that has not written a cell reads there, or a pattern for its error."""
    is_forwards, (cls, fields) = cell.writer == "old", stored
    if change in ("schema", "migrate") and cell.place not in CALLS:
        if not is_forwards:
            return "written by newer code"
        if cell.kind == "enum":
            return Seen(cls, {"member": "migrated"})
        return Seen(cls, {"who": "ann", "cents" if change == "schema" else "amount": 25_000})
    is_only_declared_class = (
        cell.shape == "exact" and cell.place not in CALLS and (has_fields(cell) or cell.kind == "enum")
    )
    if change == "move" and cell.kind != "registered" and not is_only_declared_class:
        return rf"@named\('stored_values_\w+:{cls}_{cell.kind}'\)"
    # A reply has no stamp, nor has an argument without an annotation. That of a box does not know what is in it.
    is_stamped = cell.place not in CALLS and cell.shape != "nested"
    if change == "reorder" and cell.kind == "tuple":
        return (
            "stored at another position"
            if is_stamped
            else Seen(cls, dict(zip(reversed(fields), fields.values(), strict=True)))
        )
    if change == "retype" and cell.kind not in ("enum", "registered") and is_stamped:
        return "cents is stored as (int|str), but declared as (str|int), and its type has changed"
    if cls == "Withdrawal":
        return f"Withdrawal_{cell.kind}.* is not known here"
    if cell.place == "state" and change in ("widen", "widen and use") and has_fields(cell):
        if cell.shape == "exact" and is_forwards:  # a state is stored without the name of its class
            return f"fit Deposit_{cell.kind} and Withdrawal_{cell.kind}"
        if cell.shape == "subclass":
            return f"not a record like Deposit_{cell.kind}, but of the type Refund"
    return _with_other_fields(cell, change, stored, fields)


def _with_other_fields(cell: Cell, change: str, stored: Seen, fields: dict[str, Any]) -> Seen | str:
    is_forwards, cls = cell.writer == "old", stored.cls
    gained: dict[str, Any]
    if change in (*ADDING, "widen", "widen and use"):
        lost, gained = (None, {"note": "none"}) if is_forwards else ("note", {})
    elif change == "remove":
        lost, gained = ("cents", {}) if is_forwards else (None, {"cents": 0})
    elif change in ("rename", "migrate"):
        lost, gained = ("cents", {"amount": 0}) if is_forwards else ("amount", {"cents": 0})
    else:
        return stored
    if cell.kind == "enum":
        return f"{cls}_enum has no member .?'{lost}" if lost else stored
    if lost and cell.kind == "registered":
        return f"registered as 'shop.{cls}_registered' raised .*{lost}"
    if lost and gained and cell.kind == "tuple":
        return Seen(cls, {"who": "ann", min(gained): 250})
    if lost and gained:
        return RENAMED
    return Seen(cls, {name: value for name, value in fields.items() if name != lost} | gained)


class Story:
    """The four releases of one change.

    Attributes:
        wrong: For each cell that is not as expected, what was found.
        checked: The cells that the other release has read, or that refused their value.
    """

    def __init__(self, change: str, subjects: Sequence[Subject], places: Sequence[str] = PLACES) -> None:
        self.wrong: dict[Cell, str] = {}
        self.checked: set[Cell] = set()
        self._change, self._subjects, self._places = change, subjects, places
        self._releases = {"old": Release(None, subjects), "new": Release(change, subjects)}
        self._stored: dict[Cell, Seen] = {}
        testing.run(self._tell)

    async def _tell(self) -> None:
        store = MemoryStore("shop")
        for step, name in enumerate(("old", "new", "old", "new")):
            release = self._releases[name]
            with release.deployed():
                options: dict[str, Any] = {"hosts": [release.home], "config": NodeConfig(pickle=True)}
                async with testing.cluster(1, store=store, **options) as nodes:
                    await nodes.nodes[0].run(functools.partial(self._step, step, name, nodes.sim.log))

    async def _step(self, step: int, name: str, log: Sequence[Any], node: Node) -> None:
        release, start = self._releases[name], len(log)
        if step == 0 and "topic" in self._places:
            for cursor in "123":
                async with node.topic("values", keep=3600).subscribe(cursor=cursor):
                    await asyncio.sleep(0.1)
        in_turn = [cell for cell in self._stored if cell.place == "topic"]
        found = await release.read_topic(node, in_turn, str(step)) if in_turn else {}
        at_once = [cell for cell in self._stored if cell not in found and (step < 3 or cell.writer == "new")]
        found |= zip(at_once, await asyncio.gather(*(release.read(node, cell) for cell in at_once)), strict=True)
        logged = [
            " ".join(map(str, entry.values.values()))
            for entry in list(log)[start:]
            if entry.level in ("warning", "error")
        ]
        for cell, value in found.items():
            self._check(cell, name, value or _logged_for(cell, logged))
            if step == 2 and cell.writer == "new" and cell.place in REPLACED and isinstance(value, Seen):
                await self._rewrite(node, cell)
        for kind, shape in self._subjects if step < 2 else ():
            for place in self._places:
                await self._write(node, Cell(kind, shape, place, name))

    async def _write(self, node: Node, cell: Cell) -> None:
        release = self._releases[cell.writer]
        if is_storable(cell, release.change):
            await release.write(node, cell)
            self._stored[cell] = release.sample(cell)
        else:
            with pytest.raises(TypeError, match=f"its state is a Deposit_{cell.kind}"):
                await release.write(node, cell)
            self.checked.add(cell)

    async def _rewrite(self, node: Node, cell: Cell) -> None:
        """Have the old code replace a value with a field that it does not know, which the new code must get back."""
        if self._change in ADDING:
            await self._releases["old"].rewrite(node, cell)
            if cell.shape != "nested":
                self._stored[cell].fields["who"] = "bob"

    def _check(self, cell: Cell, reader: str, found: Seen | str) -> None:
        wanted: Seen | str = self._stored[cell]
        if reader != cell.writer:
            wanted = expected(cell, self._change, self._stored[cell])
            self.checked.add(cell)
        if not (re.search(wanted, found) if isinstance(wanted, str) and isinstance(found, str) else found == wanted):
            self.wrong.setdefault(cell, f"the {reader} code should have read {wanted!r}, but got {found!r}")

    def require_right(self) -> None:
        if self.wrong:
            pytest.fail("\n".join(f"{cell.key}: {what}" for cell, what in self.wrong.items()))
        assert len(self.checked) == len(self._subjects) * len(self._places) * 2, "a cell is empty"


def _logged_for(cell: Cell, logged: list[str]) -> str:
    mark = f"{cell.kind}-{cell.shape}-{cell.writer}" if cell.place == "queue" else cell.key
    return "\n".join(line for line in logged if mark in line)


@pytest.mark.slow
@pytest.mark.parametrize("change", CHANGES)
def test_every_value_in_every_place(change: str) -> None:
    Story(change, SUBJECTS).require_right()


QUICK: dict[str, list[Subject]] = {
    "add a computed default": [("model", "exact"), ("checked", "subclass"), ("struct", "union"), ("tuple", "exact")],
    "rename": [("frozen", "union"), ("slotted", "nested"), ("enum", "exact")],
    "retype": [("struct", "subclass"), ("model", "union")],
    "reorder": [("tuple", "union"), ("dataclass", "exact")],
    "widen": [("dataclass", "exact"), ("model", "nested")],
    "migrate": [("model", "subclass"), ("struct", "union"), ("registered", "exact")],
}


@pytest.mark.parametrize("change", QUICK)
def test_each_kind_in_every_place(change: str) -> None:
    Story(change, QUICK[change]).require_right()


def _forgets_the_name(self: ValueFormat, packed: bytes) -> Any:
    return self.unpack(packed)[1]


def _takes_every_schema_for_its_own(original: Any) -> Any:
    def unpack(self: RowFormat, payload: bytes, schema: int, actor: Any) -> Any:
        return original(self, payload, self.schema, actor)

    return unpack


def _reads_like_a_live_message(self: Codec, function: object, args: Any, **_: Any) -> Any:
    return tuple(self.unpack(self.pack(list(args))))


async def _has_no_reply(*_: object) -> None:
    return None


def _carries_nothing(*_: object) -> dict[str, Any]:
    return {}


def _first(*arguments: Any) -> Any:
    return arguments[0]


FAULTS: dict[str, tuple[str, object, str, Callable[..., Any]]] = {
    "state": ("schema", RowFormat, "unpack", _takes_every_schema_for_its_own(RowFormat.unpack)),
    "stored_list": ("widen", ValueFormat, "unpack_item", _forgets_the_name),
    "stored_dict": ("add a value", ValueFormat, "carried_by", _carries_nothing),
    "sent": ("rename", Codec, "decoded_for", _reads_like_a_live_message),
    "reminder": ("rename", Codec, "decoded_for", _reads_like_a_live_message),
    "reply": ("add a value", NodeStore, "reply", _has_no_reply),
    "queue": ("widen", ValueFormat, "unpack_item", _forgets_the_name),
    "dict": ("widen", value_format, "with_class_name", _first),
    "topic": ("widen", ValueFormat, "unpack_item", _forgets_the_name),
}
"""For each place: the change that shows a fault, and the attribute that is replaced to plant it."""


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
def test_a_planted_fault_is_caught(place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    change, owner, name, fault = FAULTS[place]
    Story(change, [("frozen", "exact")], [place]).require_right()
    monkeypatch.setattr(owner, name, fault)
    assert Story(change, [("frozen", "exact")], [place]).wrong

"""Two releases of an application that keeps each kind of value in each place; for `test_stored_values`.

A release is a generated module. `Release.write` and `Release.read` put a value into a place and get it back through the
public API. Reading leaves it there, so that the next release finds it too.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import enum
import itertools
import sys
from collections.abc import Generator, Sequence
from types import ModuleType
from typing import Any, NamedTuple

import msgspec
import pydantic

from ringcast import CodecError, Node, StoreError, using
from ringcast.actors.naming import named_classes
from ringcast.runtime.codec import registered

HEADS = {
    "dataclass": "@dataclass\nclass {}({}):",
    "frozen": "@dataclass(frozen=True)\nclass {}({}):",
    "slotted": "@dataclass(slots=True)\nclass {}({}):",
    "model": "class {}({}):",
    "checked": "@pydantic.dataclasses.dataclass\nclass {}({}):",
    "struct": "class {}({}):",
    "tuple": "class {}({}):",
    "enum": "class {}({}):",
    "registered": "class {}({}):",
}
BASES = {"model": "pydantic.BaseModel", "struct": "msgspec.Struct", "tuple": "NamedTuple", "registered": "Plain"}
KINDS = tuple(HEADS)
SHAPES = ("exact", "subclass", "union", "nested")
PLACES = ("state", "stored_list", "stored_dict", "sent", "reminder", "reply", "queue", "dict", "topic")
ADDING = ("add a value", "add a factory", "add a computed default")
CHANGES = (
    *ADDING,
    "remove",
    "rename",
    "widen",
    "widen and use",
    "move",
    "move with its name",
    "schema",
    "migrate",
    "retype",
    "reorder",
)
"""``widen`` adds a class with the old fields to the type, and a field to the old class. ``schema`` turns cents into
hundredths of them, and ``migrate`` also renames the field. ``retype`` makes the cents a text, and ``reorder`` puts them
first."""

HOME, NEW_HOME = "stored_values_shop", "stored_values_bank"

_START = """
import dataclasses, enum, msgspec, pydantic, pydantic.dataclasses
from dataclasses import dataclass
from typing import NamedTuple
from ringcast import Backoff, DurableActor, Every, OneForOne, named, register, stored_dict, stored_list

HANDED, REPLIES = {{}}, {{}}

class Plain:
    def __init__(self, **fields):
        if unknown := fields.keys() - type(self).__annotations__.keys():
            raise TypeError(f"no field {{min(unknown)!r}}")
        vars(self).update(fields)

@named("shop.Box")
@dataclass
class Box:
    items: list

def migration(cls, is_nested):
    def convert(old):
        if issubclass(cls, enum.Enum):
            assert getattr(old, "name", old) == "cents"
            return cls.migrated
        if isinstance(old, tuple):
            return cls(old[0], old[1] * 100)
        if not isinstance(old, dict):
            return type(old)(who=old.who, {field}=old.cents * 100)
        fields = dict(who=old["who"], {field}=old["cents"] * 100)
        return cls(**fields) if is_nested or issubclass(cls, Plain) else fields
    return lambda old, schema: dict(items=[convert(old["items"][0])]) if is_nested else convert(old)

class Caller(DurableActor[int], name="shop.Caller", supervision=OneForOne(backoff=Backoff(first=600, limit=600))):
    async def send(self, value):
        await self.context.send(self.context.ref(Caller, "to " + self.context.key).refuse, value)

    async def refuse(self, value):
        HANDED[self.context.key.removeprefix("to ")] = value
        raise ValueError("it is to stay in the outbox")

    async def remind(self, value):
        await self.context.remind("again", Every(3), self.note, value)

    async def note(self, value):
        HANDED[self.context.key] = value

    async def save(self):
        self.state += 1

    async def reply(self):
        return REPLIES.pop(self.context.key)
"""

_SUBJECT = """
Type_{id}, migrate_{id} = {of}, migration({cls}, {is_nested})
OPTIONS_{id} = dict(schema=2, migrate=migrate_{id}) if {schema} > 1 else dict()

class Keeper_{id}(DurableActor[Type_{id}], name="shop.Keeper_{id}"):
    schema = {schema}

    def initial_state(self):
        return {initial}

    def migrate(self, old, schema):
        return migrate_{id}(old, schema)

    async def put(self, value):
        self.state = value

    async def get(self):
        return self.state

class Shelf_{id}(DurableActor[int], name="shop.Shelf_{id}"):
    rows, cells = stored_list(Type_{id}, **OPTIONS_{id}), stored_dict(str, Type_{id}, **OPTIONS_{id})

    async def put(self, value):
        await (self.rows.append(value) if "list" in self.context.key else self.cells.set("k", value))

    async def get(self):
        return await (self.rows.get(0) if "list" in self.context.key else self.cells.get("k"))
"""


class Cell(NamedTuple):
    """A value in a place. `writer` is the release that has stored it, "old" or "new"."""

    kind: str
    shape: str
    place: str
    writer: str

    @property
    def key(self) -> str:
        return f"<{' '.join(self)}>"


class Seen(NamedTuple):
    """A record that was read: its class's name without the kind, and its fields; an enum's member as ``member``."""

    cls: str
    fields: dict[str, Any]


def fields_after(change: str | None) -> tuple[str, ...]:
    """Return the fields of a deposit in the release with this change, or in the one before it."""
    if change in (*ADDING, "widen", "widen and use"):
        return "who", "cents", "note"
    if change == "reorder":
        return "cents", "who"
    return ("who",) if change == "remove" else ("who", "amount" if change in ("rename", "migrate") else "cents")


def _note(kind: str, change: str | None) -> str:
    """Return the declaration of the added field, whose default always comes out as "none"."""
    is_pydantic = kind in ("model", "checked")
    if change == "add a factory" and kind not in ("tuple", "registered"):
        field = "pydantic.Field" if is_pydantic else "msgspec.field" if kind == "struct" else "dataclasses.field"
        return f"note: str = {field}(default_factory=lambda: 'none')"
    if change == "add a computed default" and is_pydantic:
        return "note: str = pydantic.Field(default_factory=lambda it: it['who'] and b'none', validate_default=True)"
    if change == "add a computed default" and kind == "struct":
        return "note: str = ''\n    def __post_init__(self): self.note = self.note or 'none'"
    return "note: str = 'none'"


def _classes(kind: str, change: str | None) -> str:
    def declare(role: str, base: str, fields: Sequence[str]) -> str:
        name, head = f"{role}_{kind}", HEADS[kind].format(f"{role}_{kind}", base)
        if kind == "enum":
            lines = [f"{member} = {member!r}" for member in (*fields, "migrated")] if fields else []
        else:
            special = {"who": "who: str = ''", "note": _note(kind, change)}
            if change == "retype":
                special["cents"] = "cents: str = ''"
            lines = [special.get(it, f"{it}: int = 0") for it in fields]
        source = head + "".join(f"\n    {line}" for line in lines or ["pass"]) + "\n"
        if kind == "registered":
            source += f"{name}.__annotations__ = dict.fromkeys({tuple(fields or fields_after(change))})\n"
            return source + f"register({name}, name='shop.{name}', dump=vars, load=lambda it: {name}(**it))\n"
        return f"@named('{HOME}:{name}')\n{source}" if change == "move with its name" else source

    base, fields = BASES.get(kind, "enum.Enum" if kind == "enum" else ""), fields_after(change)
    source = declare("Deposit", base, fields) + declare("Fee", base, ["fee"])
    if change in ("widen", "widen and use"):
        source += declare("Withdrawal", base, fields_after(None))
    if kind == "enum":  # only an enum without members has subclasses
        return source + declare("Entry", base, ()) + declare("Refund", "Entry_enum", fields)
    return source + declare("Refund", f"Deposit_{kind}", ())


class _Stay(Exception):
    """Gives an item back to its queue."""


class Release:
    """The application before a change (None) or after it, for some kinds and shapes."""

    def __init__(self, change: str | None, subjects: Sequence[tuple[str, str]]) -> None:
        self.change, self.home = change, NEW_HOME if change in ("move", "move with its name") else HOME
        source = _START.format(field="amount" if change == "migrate" else "cents")
        source += "".join(_classes(kind, change) for kind in dict.fromkeys(kind for kind, _ in subjects))
        for kind, shape in subjects:
            cls = f"{'Refund' if shape == 'subclass' else 'Deposit'}_{kind}"
            of = {"union": f"{cls} | Fee_{kind}", "nested": "Box"}.get(shape, f"Deposit_{kind}")
            of = "Entry_enum" if (kind, shape) == ("enum", "subclass") else of
            of += f" | Withdrawal_{kind}" if change in ("widen", "widen and use") else ""
            initial = "Box([])" if shape == "nested" else f"Deposit_{kind}" + (".who" if kind == "enum" else "()")
            schema, is_nested = 2 if change in ("schema", "migrate") else 1, shape == "nested"
            source += _SUBJECT.format(
                id=f"{kind}_{shape}", of=of, cls=cls, is_nested=is_nested, schema=schema, initial=initial
            )
        self._code = compile(source, self.home, "exec", dont_inherit=True)
        self._names: dict[str, Any] = {}

    @contextlib.contextmanager
    def deployed(self) -> Generator[None]:
        """Import the release, and afterwards forget it as the end of its process would."""
        module = sys.modules[self.home] = ModuleType(self.home)
        self._names = vars(module)
        del self._names["__spec__"]  # from Python 3.15 on, a traceback warns of one that is None
        try:
            exec(self._code, self._names)
            yield
        finally:
            del sys.modules[self.home]
            for name, cls in list(named_classes.items()):
                if cls.__module__ == self.home:
                    del named_classes[name]
            tables: Any = registered
            for cls in [cls for cls in tables._by_class if cls.__module__ == self.home]:
                del tables._by_name[tables._by_class.pop(cls).name]
            self._names = {}

    def sample(self, cell: Cell) -> Seen:
        """Return what this release stores in a cell."""
        cls, fields = "Refund" if cell.shape == "subclass" else "Deposit", fields_after(self.change)
        if self.change == "widen and use":
            cls, fields = "Withdrawal", fields_after(None)
        values = {"who": "ann", "cents": "2.50" if self.change == "retype" else 250, "amount": 250, "note": "gift"}
        return Seen(cls, {"member": fields[-1]} if cell.kind == "enum" else {name: values[name] for name in fields})

    def _value(self, cell: Cell) -> object:
        name, fields = self.sample(cell)
        cls = self._names[f"{name}_{cell.kind}"]
        value = cls[fields["member"]] if cell.kind == "enum" else cls(**fields)
        return self._names["Box"]([value]) if cell.shape == "nested" else value

    def _ref(self, node: Node, cell: Cell) -> Any:
        role = {"state": "Keeper", "stored_list": "Shelf", "stored_dict": "Shelf"}.get(cell.place)
        return node.ref(self._names[f"{role}_{cell.kind}_{cell.shape}" if role else "Caller"], cell.key)

    def _shared(self, node: Any, cell: Cell) -> Any:
        of, options = (self._names[f"{what}_{cell.kind}_{cell.shape}"] for what in ("Type", "OPTIONS"))
        if cell.place == "topic":  # one for all cells, which are read in the order of their writing
            return node.topic("values", of, keep=3600, **options)
        if cell.place == "queue":
            return node.queue(f"{cell.kind}-{cell.shape}-{cell.writer}", of, tries=1, **options)
        return node.dict("values", of, **options)

    async def write(self, node: Node, cell: Cell) -> None:
        """Store this release's sample in a cell."""
        value, ref = self._value(cell), self._ref(node, cell)
        match cell.place:
            case "sent":
                await ref.send(value)
            case "reminder":
                await ref.remind(value)
            case "reply":
                self._names["REPLIES"][cell.key] = value
                await using(ref, idempotency_key="k").reply()
            case "queue":
                await self._shared(node, cell).put(value)
            case "dict":
                await self._shared(node, cell).set(cell.key, value)
            case "topic":
                await self._shared(node, cell).publish(value, key="k")
            case _:
                await ref.put(value)

    async def rewrite(self, node: Node, cell: Cell) -> None:
        """Replace the value in a state or a dict by a record that is built anew, and belongs to bob."""
        if cell.place == "dict":
            await self._shared(node, cell).transform(cell.key, for_bob)
        else:
            await self._ref(node, cell).put(for_bob(await self._ref(node, cell).get()))

    async def read(self, node: Node, cell: Cell) -> Seen | str | None:
        """Return what a cell holds, or the text of its error; None if only the log has that."""
        try:
            value = await self._read(node, cell)
        except (StoreError, CodecError) as error:
            return str(error)
        return value if value is None or isinstance(value, str) else _seen(value)

    async def read_topic(self, node: Node, cells: Sequence[Cell], cursor: str) -> dict[Cell, Seen | str | None]:
        """Like `read`, for all cells of the topic. One for each would make the table several times as slow."""
        topic: Any = node.topic("values", keep=3600)
        found: dict[Cell, Seen | str | None] = {}
        async with topic.subscribe(cursor=cursor) as inbox:
            for cell in cells:
                topic.format = self._shared(node, cell).format  # as if it had been opened with the cell's type
                try:
                    found[cell] = _seen(await anext(inbox))
                except StoreError as error:
                    found[cell] = str(error)
        return found

    async def _read(self, node: Node, cell: Cell) -> Any:
        match cell.place:
            case "sent" | "reminder":
                await self._ref(node, cell).save()  # which stores the arguments of a reminder again
                await asyncio.sleep(4)
                return self._names["HANDED"].get(cell.key)
            case "reply":
                self._names["REPLIES"][cell.key] = "the handler has run again"
                return await using(self._ref(node, cell), idempotency_key="k").reply()
            case "queue":
                return await _peek(self._shared(node, cell))
            case "dict":
                return await self._shared(node, cell).get(cell.key)
            case _:
                return await self._ref(node, cell).get()


async def _peek(queue: Any) -> Any:
    for failed in [one async for one in queue.failed()]:
        await queue.retry(failed)
    taken: list[object] = []
    with contextlib.suppress(_Stay, TimeoutError):
        async with asyncio.timeout(0.5), queue.take() as item:
            taken.append(item)
            raise _Stay
    return next(itertools.chain(taken, [one.error async for one in queue.failed()]), None)


def _fields(record: Any) -> dict[str, Any]:
    if isinstance(record, enum.Enum):
        return {"member": record.name}
    if isinstance(record, pydantic.BaseModel):
        return record.model_dump(warnings=False)
    if isinstance(record, msgspec.Struct):
        return msgspec.structs.asdict(record)
    if dataclasses.is_dataclass(record):
        return {field.name: getattr(record, field.name) for field in dataclasses.fields(record)}
    return {name: getattr(record, name) for name in getattr(record, "_fields", None) or type(record).__annotations__}


def _seen(value: Any) -> Seen:
    record = value.items[0] if value.__class__.__name__ == "Box" else value
    if record.__class__ is dict:
        return Seen("dict", record)
    return Seen(record.__class__.__name__.partition("_")[0], _fields(record))


def for_bob(old: Any) -> Any:
    """Return a new value like `old`. A nested record is only put into a new box."""
    if old.__class__.__name__ == "Box":
        return old.__class__(list(old.items))
    return old.__class__(**_fields(old) | {"who": "bob"})

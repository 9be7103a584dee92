"""`stored_list` and `stored_dict` behave like a list and a dict that are part of the state."""

from __future__ import annotations

import asyncio
import contextlib
import enum
import random
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any, cast
from uuid import UUID

import pytest

from ringcast import (
    Actor,
    CodecError,
    DurableActor,
    Node,
    NodeConfig,
    StoreError,
    handler,
    stored_dict,
    stored_list,
    testing,
)
from ringcast.errors import NOT_SENT
from ringcast.runtime.durable.collections.stored_collections import position_of
from ringcast.runtime.stores import Claim, MemoryStore, Write, Written

Step = tuple[Any, ...]


@dataclass
class Line:
    text: str


class Colour(enum.Enum):
    RED = 1


class Book(DurableActor[int], name="test.StoredBook"):
    lines = stored_list(int)
    prices = stored_dict(str, int)
    notes = stored_list(Line)
    things = stored_dict(object, object, name="anything")

    async def do(self, *steps: Step, fails: bool = False) -> list[Any]:
        """Call methods of the collections, and return their results."""
        self.state += 1
        results = [await self._step(*step) for step in steps]
        if fails:
            raise LookupError(results)
        return results

    @handler(read_only=True)
    async def read(self, *step: Any) -> Any:
        return await self._step(*step)

    async def _step(self, name: str, method: str, *args: Any) -> Any:
        called = getattr(getattr(self, name), method)(*args)
        try:
            return [item async for item in called] if method == "items" else await called
        except IndexError:
            return "no such index"

    @handler(read_only=True)
    async def turns(self) -> int:
        return self.state

    async def add_unstorable(self) -> None:
        await self.lines.append(1)
        await self.things.set("file", object())

    async def add_slowly(self, number: int) -> None:
        await self.lines.append(number)
        await asyncio.sleep(3)

    @handler(read_only=True)
    async def watch(self) -> AsyncIterator[list[int]]:
        for _ in range(3):
            yield await self.lines.last(5)
            await asyncio.sleep(2)

    async def add_from_a_task(self) -> None:
        async def add() -> None:
            await self._go.wait()
            await self.lines.append(1)

        self._go, self._task = asyncio.Event(), asyncio.create_task(add())

    async def task_error(self) -> str:
        self._go.set()
        return str((await asyncio.gather(self._task, return_exceptions=True))[0])

    async def set_at_once(self, *keys: str) -> int:
        await self.prices.set("first", 0)
        await self.context.save()
        await asyncio.gather(*(self.prices.set(key, 1) for key in keys))
        return await self.prices.count()

    async def change_a_copy(self) -> list[Line]:
        await self.notes.append(line := Line("kept"))
        line.text = (await self.notes.get(0)).text = "changed"
        return await self.notes.last(1)

    async def assign(self) -> None:
        setattr(self, "lines", [])  # noqa: B010 (the type checkers refuse an assignment)


class Counted(MemoryStore):
    """Counts the items that are read and written."""

    read = written = 0
    is_full = False

    async def write(self, write: Write) -> Written:
        if self.is_full:
            raise StoreError("the disk is full", certainty=NOT_SENT)
        self.written += len(write.items)
        return await super().write(write)

    async def items(self, id: str, after: str | None, limit: int) -> list[tuple[str, bytes]]:
        found = await super().items(id, after, limit)
        self.read += len(found)
        return found


@pytest.fixture
def store() -> Counted:
    return Counted()


@pytest.fixture
async def node(store: Counted) -> AsyncIterator[Node]:
    async with Node(discovery=[], hosts=[__name__], store=store, config=NodeConfig(max_state_bytes=5000)) as node:
        yield node


def random_step(rng: random.Random) -> Step:
    number, key = rng.randrange(-4, 12), rng.choice(["", "a", "a\0", "a\1", "ab", "b", "é", "😀", "z:;"])
    steps: list[Step] = [
        ("lines", "append", number),
        ("lines", "extend", list(range(number * 40))),
        ("lines", "get", number),
        ("lines", "last", abs(number) ** 3),
        ("lines", "items", number),
        ("lines", "trim", abs(number) ** 3),
        ("lines", rng.choice(["count"] * 4 + ["clear"])),
        *[("prices", "set", key, number)] * 3,
        ("prices", rng.choice(["get", "pop"]), key, "default"),
        ("prices", "items", rng.choice([None, key])),
        ("prices", rng.choice(["count"] * 4 + ["clear"])),
    ]
    return rng.choice(steps)


def in_memory(lines: list[int], prices: dict[str, int], name: str, method: str, *args: Any) -> Any:
    """Return what a step gives with an ordinary list and dict."""
    match name, method, args:
        case _, "count", _:
            return len(lines if name == "lines" else prices)
        case "lines", "get", [int(index)]:
            return lines[index] if -len(lines) <= index < len(lines) else "no such index"
        case "lines", "last", [int(count)]:
            return lines[-count:] if count else []
        case "lines", "items", [int(start)]:
            return lines[start:]
        case "lines", "trim", [int(keep)]:
            del lines[: max(len(lines) - keep, 0)]
        case "prices", "set", [str(key), int(value)]:
            prices[key] = value
        case "prices", "items", [after]:
            return sorted(item for item in prices.items() if after is None or item[0] > after)
        case _:
            return getattr(lines if name == "lines" else prices, method)(*args)
    return None


async def compare_with_a_list_and_a_dict(node: Node, turns: int) -> None:
    """Run random turns, of which some fail, on one actor that is often stopped."""
    rng, book = random.Random(1), node.ref(Book, "random")
    lines: list[int] = []
    prices: dict[str, int] = {}
    for _ in range(turns):
        steps, changed = [random_step(rng) for _ in range(rng.randrange(6))], (list(lines), dict(prices))
        expected = [in_memory(*changed, *step) for step in steps]
        if rng.random() < 0.25:
            with pytest.raises(LookupError) as raised:
                await book.do(*steps, fails=True)
            assert raised.value.args[0] == expected
        else:
            assert await book.do(*steps) == expected
            lines, prices = changed
        if rng.random() < 0.2:
            await node.stop(book)
        assert await book.read("lines", "last", 3) == lines[-3:]
        assert await book.read("prices", "items") == sorted(prices.items())
    assert await book.read("lines", "items") == lines


async def test_collections_behave_like_a_list_and_a_dict(node: Node) -> None:
    await compare_with_a_list_and_a_dict(node, 250)


async def test_the_cost_does_not_depend_on_the_length(node: Node, store: Counted) -> None:
    book = node.ref(Book, 0)
    await book.do(("lines", "extend", list(range(3000))))
    await node.stop(book)
    store.read = store.written = 0
    assert await book.do(("lines", "append", -1), ("lines", "last", 3)) == [None, [2998, 2999, -1]]
    assert (store.read, store.written) == (2, 1)


@pytest.mark.parametrize("removal", [("lines", "clear"), ("lines", "trim", 0), ("context", "delete_state")])
@testing.simulated
async def test_removed_items_leave_the_store_even_after_a_crash(removal: Step) -> None:
    async with testing.cluster(3) as cluster:
        book, row = cluster.ref(Book, 0), '["test.StoredBook",0]'
        await book.do(("lines", "extend", list(range(1000))))
        await book.do(removal)
        await cluster.kill(cluster.owner(book))
        assert await cluster.sim.store.items(row, None, 1)
        await asyncio.sleep(10)
        assert await cluster.sim.store.items(row, None, 1) == []
        keys = [key async for key in cluster.running[0].keys(Book)]
        assert keys == ([] if removal[0] == "context" else [0])


async def test_deleting_the_state_empties_the_collections_at_once(node: Node, store: Counted) -> None:
    book = node.ref(Book, 0)
    await book.do(("lines", "append", 1), ("prices", "set", "tea", 3))
    assert await book.do(("context", "delete_state"), ("lines", "count"), ("prices", "get", "tea")) == [None, 0, None]
    assert [key async for key in node.keys(Book)] == []
    assert await store.items('["test.StoredBook",0]', None, 1) == []


@pytest.mark.parametrize(
    ("step", "error", "text"),
    [
        (("notes", "append", Line("x" * 6000)), StoreError, r"\[0\]: the stored 'notes'.*max_state_bytes=5000"),
        (("lines", "extend", [2, "three"]), TypeError, r"\[0\]: the stored 'lines' holds int, not str"),
        (("prices", "set", 1, 1), TypeError, "'prices' has keys of str, not int"),
        (("prices", "set", "k" * 1000, 1), ValueError, "'prices' cannot have the key.*900 bytes"),
        (("things", "set", 1.5, 1), TypeError, "'anything': 1.5 cannot be a key"),
        (("lines", "trim", -1), ValueError, r"trim\(-1\)"),
    ],
)
async def test_a_refused_item_fails_its_turn(node: Node, step: Step, error: type[Exception], text: str) -> None:
    book = node.ref(Book, 0)
    with pytest.raises(error, match=text):
        await book.do(("lines", "append", 1), step)
    with pytest.raises(CodecError, match=r"\[0\]: the stored 'anything' cannot store"):
        await book.add_unstorable()
    assert (await book.turns(), await book.read("lines", "count")) == (0, 0)


async def test_a_failed_save_undoes_the_items(node: Node, store: Counted) -> None:
    book = node.ref(Book, 0)
    await book.do(("lines", "append", 1))
    store.is_full = True
    with pytest.raises(StoreError, match="disk is full"):
        await book.do(("lines", "clear"), ("lines", "append", 2))
    store.is_full = False
    assert await book.do(("lines", "items")) == [[1]]


@testing.simulated
async def test_a_stream_reads_only_what_is_committed() -> None:
    async with testing.cluster(1) as cluster:
        book = cluster.ref(Book, 0)
        await book.do(("lines", "append", 1))
        stream = book.watch()
        assert await anext(stream) == [1]
        adding = asyncio.create_task(book.add_slowly(2))
        assert [await anext(stream), await anext(stream)] == [[1], [1, 2]]
        await adding


async def test_only_a_turn_changes_a_collection(node: Node) -> None:
    book = node.ref(Book, 0)
    with pytest.raises(RuntimeError, match=r"changes the stored 'lines' must be called during a handler"):
        await book.read("lines", "append", 1)
    await book.add_from_a_task()
    assert "async with self.context.turn()" in await book.task_error()
    with pytest.raises(AttributeError, match="cannot be assigned"):
        await book.assign()
    assert await book.read("lines", "count") == 0


async def test_values_are_copies_and_tasks_of_a_turn_share_its_changes(node: Node) -> None:
    assert await node.ref(Book, 0).change_a_copy() == [Line("kept")]
    assert await node.ref(Book, 0).set_at_once("a", "b", "a", "first") == 3


@pytest.mark.parametrize(
    "keys",
    [
        [-(16**40), -256, -255, -16, -15, -1, 0, 1, 15, 16, 2**70],
        [b"", b"\0", b"\0\0", b"\1", b"\xff"],
        [UUID(int=1), UUID(int=2**100)],
        [(), ("a",), ("a", -1), ("a", 2), ("a\0",), ("a\2",), ("ab",), ("b", 0, (1,)), ("b", 0, (1, 2))],
    ],
)
def test_keys_are_stored_in_their_order(keys: list[Any]) -> None:
    positions = list(map(position_of, keys))
    assert positions == sorted(set(positions))
    assert "\0" not in "".join(positions)


async def test_keys_come_back_with_their_types(node: Node) -> None:
    steps = ("things", "set", Colour.RED, "red"), ("things", "set", ("a", 1), None), ("things", "items")
    assert (await node.ref(Book, 0).do(*steps))[2] == [(Colour.RED, "red"), (("a", 1), None)]


@contextlib.asynccontextmanager
async def edition(store: MemoryStore, **collections: object) -> AsyncIterator[Any]:
    """Run a version of one class, which declares these collections."""

    async def every(self: Any, name: str) -> list[object]:
        items, found = getattr(self, name).items(), list[object]()
        while True:
            try:
                found.append(await anext(items))
            except StoreError as error:
                found.append(str(error))
            except StopAsyncIteration:
                return found

    body = {"every": every, "__qualname__": "edition.<locals>.Edition", **collections}
    cls: Any = type("Edition", (Book,), body, name="test.StoredEdition")
    async with Node(discovery=[], store=store) as node:
        yield node.ref(cls, 0)


async def test_a_renamed_collection_is_migrated_item_by_item() -> None:
    def migrate(old: int, schema: int) -> Line:
        return Line(str(10 // old))

    store = MemoryStore()
    async with edition(store, counts=stored_dict(str, int), numbers=stored_list(int)) as book:
        await book.do(("numbers", "extend", [1, 0, 5]), ("counts", "set", "bad", 0), ("counts", "set", "good", 2))
    texts = stored_list(Line, name="numbers", schema=2, migrate=migrate)
    async with edition(store, texts=texts, counts=stored_dict(str, Line, schema=2, migrate=migrate)) as book:
        first, bad, last = await book.every("texts")
        assert (first, last) == (Line("10"), Line("2"))
        assert "item 1 does not load, and stays" in bad
        bad, good = await book.every("counts")
        assert "item 'bad' does not load" in bad
        assert good == ("good", Line("5"))
        with pytest.raises(StoreError, match="item 'bad' does not load"):
            await book.do(("counts", "pop", "bad"))
    async with edition(store, numbers=stored_list(int), counts=stored_list(int)) as book:
        assert await book.every("numbers") == [1, 0, 5]
        with pytest.raises(StoreError, match="'counts' was stored as another kind"):
            await book.read("counts", "count")


@pytest.mark.parametrize("step", [("get",), ("pop",), ("set", 0)])
async def test_an_enum_key_does_not_reach_the_entry_of_the_member_that_had_its_value(
    step: tuple[Any, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    def plans(names: str) -> Any:
        made: Any = cast("Any", enum.IntEnum)(f"Plan_{step[0]}", names, module=__name__)
        monkeypatch.setitem(globals(), made.__name__, made)
        return made

    store, old = MemoryStore(), plans("BASIC PRO")
    async with edition(store, prices=stored_dict(old, int)) as book:
        await book.do(("prices", "set", old.BASIC, 10))
        assert await book.read("prices", "get", old.BASIC) == 10
    new = plans("FREE BASIC PRO")
    async with edition(store, prices=stored_dict(new, int)) as book:
        with pytest.raises(StoreError, match=r"holds .*BASIC.* in the place of .*FREE"):
            await book.do(("prices", step[0], new.FREE, *step[1:]))
        assert await book.every("prices") == [(new.BASIC, 10)]


async def test_earlier_releases_refuse_the_row_only_while_it_has_items(node: Node, store: Counted) -> None:
    async def format_of_the_row() -> object:
        await node.stop(book)
        claimed = await store.claim(Claim('["test.StoredBook",0]', "another", 0, ""))
        assert claimed is not None
        assert claimed.payload is not None
        version, _, _ = node._parts.store.codec.unpack(claimed.payload)
        return version

    book = node.ref(Book, 0)
    await book.do(("lines", "append", 1))
    assert "needs a newer ringcast" in str(await format_of_the_row())
    await book.do(("lines", "clear"))
    assert await format_of_the_row() == 1


def test_wrong_declarations_are_refused() -> None:
    with pytest.raises(TypeError) as raised:
        type("Plain", (Actor,), {"lines": stored_list(int)})
    assert "make Plain a DurableActor" in str(raised.value)
    with pytest.raises(TypeError, match="two stored collections named 'lines'"):
        type("Twice", (Book,), {"more": stored_list(int, name="lines")})
    wrong: list[dict[str, Any]] = [{"name": ""}, {"schema": 0}, {"migrate": 1}, {"of": "lines"}]
    for options in wrong:
        with pytest.raises(TypeError, match="takes"):
            stored_list(options.pop("of", int), **options)

"""What a rollback does to an actor follows from what the actor was seen to do, not from how its code is written."""

from __future__ import annotations

import contextlib
import enum
import functools
from collections.abc import Callable
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pydantic
import pytest

from ringcast import DurableActor, StoreError, handler, stored_list, testing

starts: list[str] = []
app = SimpleNamespace(state=SimpleNamespace(limit=3))


class Phase(enum.Enum):
    OPEN = 1
    DONE = 2


@dataclass
class Item:
    tags: list[str] = field(default_factory=list[str])
    phase: Phase = Phase.OPEN


@dataclass
class Shelf:
    count: int = 0
    items: list[Item] = field(default_factory=lambda: [Item() for _ in range(100)])


def count_of(actor: Any) -> int:
    return int(actor.state.count)


READS: dict[str, Callable[[Any], object]] = {
    "helper": count_of,
    "computed name": lambda actor: getattr(actor, "sta" + "te"),
    "vars": lambda actor: actor.__dict__["state"],
    "collection": lambda actor: actor.log,
}


class Reader(DurableActor[Shelf], name="built.Reader"):
    log = stored_list(int)

    async def on_start(self) -> None:
        starts.append(self.context.key)
        self._seen = [app.state.limit]
        if self.context.key in READS:
            READS[self.context.key](self)
        await self.context.save()

    async def change(self) -> bool:
        self.state.count += 1
        self._seen.append(1)
        return all(type(name) is str for name in vars(self))


class ResumableReader(Reader, name="built.ResumableReader"):
    @handler(resumable=True)
    async def run(self) -> None: ...


async def is_made_anew(cluster: testing.Cluster, fails: Callable[[], Any], works: Callable[[], Any]) -> bool:
    await works()
    starts.clear()
    await cluster.degrade_store(refuses=1)
    with pytest.raises(StoreError):
        await fails()
    await cluster.heal_store()
    await works()
    return bool(starts)


@pytest.mark.parametrize("cls", [Reader, ResumableReader])
@testing.simulated
async def test_only_a_start_that_really_uses_the_state_counts(cls: type[Reader]) -> None:
    async with testing.cluster(1) as cluster:
        for way in (*READS, "another object's state"):
            reader = cluster.ref(cls, way)
            assert await is_made_anew(cluster, reader.change, reader.change) == (way in READS), way
            assert await reader.change()


class Checked(pydantic.BaseModel, validate_assignment=True):
    number: int = 0


class Indexer(DurableActor[Shelf], name="built.Indexer"):
    async def on_start(self) -> None:
        starts.append(self.context.key)
        self._by_name = {"first": self.state.items[0]}
        self._agent = SimpleNamespace(history=self.state.items)
        self._own: list[Any] = [Checked(), []]

    async def change(self, what: str) -> None:
        self.state.count += 1
        if what == "index":
            self._by_name[str(len(self._by_name))] = self.state.items[1]
        elif what == "state":
            self._by_name["first"].tags.append("a")
            self._agent.history.append(Item())
        elif what == "number":
            self._own[0].number += 1
        elif what == "equal object":
            self._own[1] = [*self._own[1]]
        elif what == "inside":
            self._own[1].append(1)


@testing.simulated
async def test_only_the_failed_turn_counts_whatever_the_turn_before_has_changed() -> None:
    changes = "index", "number", "equal object", "inside"
    async with testing.cluster(1) as cluster:
        for earlier in (*changes, "state"):
            for failed in (*changes, "state", "nothing"):
                change = cluster.ref(Indexer, f"{earlier}, {failed}").change
                calls = functools.partial(change, failed), functools.partial(change, earlier)
                assert await is_made_anew(cluster, *calls) == (failed in changes), (earlier, failed)


@dataclass(slots=True)
class Slotted:
    part: object


def keeping(tags: list[str]) -> object:
    def get(kept: list[str] = tags) -> list[str]:
        return kept

    return get


HOLDERS: dict[str, Callable[[list[str]], object]] = {
    "slot": Slotted,
    "partial": lambda tags: functools.partial(print, tags),
    "method of a list": lambda tags: tags.append,
    "default": keeping,
    "late in a list": lambda tags: [*range(50_000), *([] for _ in range(5000)), tags],
    "late in a huge list": lambda tags: [*([] for _ in range(30_000)), tags],
}
OTHERS: dict[str, Callable[[list[str]], object]] = {
    "enum": lambda tags: Phase.DONE,
    "huge": lambda tags: [list[int]() for _ in range(30_000)],
}


class Holder(DurableActor[Shelf], name="built.Holder"):
    __slots__ = ("_held",)

    async def on_start(self) -> None:
        starts.append(self.context.key)
        self._held = (HOLDERS | OTHERS)[self.context.key](self.state.items[-1].tags)

    async def fail(self) -> None:
        self.state.items[-1].tags.append("a")
        self.state.items[-1].phase = self.state.items[30].phase = Phase.DONE
        raise LookupError


@testing.simulated
async def test_a_replaced_part_is_found_in_any_holder() -> None:
    async with testing.cluster(1) as cluster:
        for kind in HOLDERS | OTHERS:
            starts.clear()
            for _ in range(2):
                with contextlib.suppress(LookupError):
                    await cluster.ref(Holder, kind).fail()
            assert (len(starts) > 1) == (kind in HOLDERS), kind

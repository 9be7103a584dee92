"""The states of market.py that have a stamp of their types, and whose fields have changed from step to step.

Each class has its record in its state, nested in that, and in two collections. `past` saves the actor "saved" again, and
leaves "idle" as `earlier` has stored it.
"""

from __future__ import annotations

from collections.abc import Awaitable
from dataclasses import asdict, field, make_dataclass
from datetime import date
from typing import Any

import shop_states
from shop_checks import DAY, LONG, READS, STEP, becomes, same

from ringcast import After, DurableActor, Node, StoreError, stored_dict, stored_list

KEYS = "saved", "idle"
REMINDERS = 0, 2, 1001
"""A stamp has another place in a row without reminders, with some, and with pages of them."""


def records(name: str, **fields: tuple[str, ...]) -> tuple[type, type]:
    """Return a record and a state that nests it. Both have each field in the steps that are listed for it."""
    own = [("visits", int, 0), *((one, str, "") for one, steps in fields.items() if STEP in steps)]
    card = globals()[f"{name}Card"] = make_dataclass(f"{name}Card", own, module=__name__)
    nested = ("cards", list[card], field(default_factory=list))
    state = globals()[f"{name}State"] = make_dataclass(f"{name}State", [*own, nested], module=__name__)
    return card, state


class Cards:
    async def fill(self) -> None:
        card = globals()[f"{type(self).__name__}Card"](1, fax="555")
        self.state.visits, self.state.fax, self.state.cards = 1, "555", [card]
        await self.listed.append(card)
        await self.by_name.set("ann", card)

    async def visit(self) -> None:
        self.state.visits += 1
        self.state.cards[0].visits += 1
        card = await self.by_name.get("ann")
        card.visits += 1
        await self.by_name.set("ann", card)

    async def get(self) -> list[dict[str, Any]]:
        state = asdict(self.state)
        [nested] = state.pop("cards")
        return [state, nested, asdict(await self.by_name.get("ann")), asdict(await self.listed.get(0))]


card, state = records("Trimmed", fax=("earlier",))


class Trimmed(Cards, DurableActor[state], name="market.Trimmed"):
    listed, by_name = stored_list(card), stored_dict(str, card)


card, state = records("Returned", fax=("earlier", "read"))


class Returned(Cards, DurableActor[state], name="market.Returned"):
    listed, by_name = stored_list(card), stored_dict(str, card)


card, state = records("Swapped", fax=("earlier",), email=("read",))


class Swapped(Cards, DurableActor[state], name="market.Swapped"):
    """One release has removed a field, and a later one adds another. 8f2bf431 takes that for a renaming.

    A record that was saved in between loads, because its stamp lacks the field. The others are stored exactly like those
    of `Renamed`, since 8f2bf431 keeps no history of fields, and so they are refused.
    """

    listed, by_name = stored_list(card), stored_dict(str, card)

    async def get_visited(self) -> list[dict[str, Any]]:
        state = asdict(self.state)
        [nested] = state.pop("cards")
        return [state, nested, asdict(await self.by_name.get("ann"))]


card, state = records("Renamed", fax=("earlier", "past"), telefax=("read",))


class Renamed(Cards, DurableActor[state], name="market.Renamed"):
    listed, by_name = stored_list(card), stored_dict(str, card)


Bill = make_dataclass("Bill", [("cents", int, 0)], module=__name__)
Debt = make_dataclass("Debt", [("cents", date if READS else int, None)], module=__name__)


class Reminded:
    async def fill(self) -> None:
        self.state.cents = 950
        for number in range(self.context.key):
            await self.context.remind(str(number), After(LONG if number else DAY), self.add, Bill(5))

    async def add(self, bill: Bill) -> None:
        self.state.cents += bill.cents

    async def get(self) -> Any:
        return self.state.cents


class Stamped(Reminded, DurableActor[Bill], name="market.Stamped"): ...


class Retyped(Reminded, DurableActor[Debt], name="market.Retyped"): ...


async def earlier(node: Node) -> None:
    for cls in (Trimmed, Returned, Swapped, Renamed):
        for key in KEYS:
            await node.ref(cls, key).fill()


async def past(node: Node) -> None:
    for cls in (Trimmed, Returned, Swapped, Renamed):
        await node.ref(cls, "saved").visit()
    for count in REMINDERS:
        await node.ref(Stamped, count).fill()
    for count in REMINDERS[:2]:
        await node.ref(Retyped, count).fill()


async def is_refused(call: Awaitable[Any], what: str) -> None:
    try:
        found = await call
    except StoreError:
        return
    raise AssertionError(f"{what} has loaded as {found!r}")


async def read(node: Node) -> None:
    for key, visits in {"saved": 3, "idle": 2}.items():
        for cls, more in {Trimmed: {}, Returned: {"fax": "555"}}.items():
            await node.ref(cls, key).visit()
            expected = [{"visits": number, **more} for number in (visits, visits, visits, 1)]
            same(await node.ref(cls, key).get(), expected, f"the records of {cls.__name__} {key!r}")
        for cls in (Swapped, Renamed):
            await is_refused(node.ref(cls, key).get(), f"{cls.__name__} {key!r}")
    same(await node.ref(Swapped, "saved").get_visited(), [{"visits": 2, "email": ""}] * 3, "the saved records of Swapped")

    for count in REMINDERS:
        await becomes(lambda: node.read(node.ref(Stamped, count)), Bill(955 if count else 950), f"a state with {count} reminders")
    for count in REMINDERS[:2]:
        await is_refused(node.ref(Retyped, count).get(), f"a number that is declared as a date, with {count} reminders,")
    await is_refused(node.ref(shop_states.Changed, "ann").describe(), "a state whose types have changed")

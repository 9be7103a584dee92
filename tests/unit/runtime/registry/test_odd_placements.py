"""A placement holds only values that every node can read, and one that does not harms no other actor."""

from __future__ import annotations

import enum
from typing import Any

import pytest

from ringcast import Actor, Labels, Unreachable, props
from tests.unit.runtime.places import Place


class Zone(enum.StrEnum):
    NORTH = "north"


class Unreadable:
    def __reduce__(self) -> tuple[Any, ...]:
        return int, ("not a number",)


class Placed(Actor):
    async def ping(self) -> str:
        return "pong"


def test_an_enum_label_becomes_a_plain_string() -> None:
    ((_, value),) = Labels(zone=Zone.NORTH).wanted
    assert (type(value), value) == (str, "north")


async def test_a_pool_takes_none_for_the_ring(here: Place) -> None:
    no_placement: Any = None
    pool = await here.node.pool(props(Placed), size=2, on=no_placement)
    assert await pool.ping() == "pong"


async def test_an_unreadable_placement_fails_only_its_own_spawn(here: Place) -> None:
    labels = Labels(zone="north")
    object.__setattr__(labels, "wanted", (("zone", Unreadable()),))  # release 0.1.0 sends an enum as it is
    with pytest.raises(Unreachable, match="cannot be decoded"):
        await here.node.spawn(props(Placed), "odd", on=labels)
    assert await (await here.node.spawn(props(Placed), "plain")).ping() == "pong"

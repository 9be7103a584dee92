"""An actor's key gives the same text, whether it was called by an enum member or by its value."""

import enum
from typing import Any, NamedTuple

from ringcast import Actor
from ringcast.testing import cluster, simulated


class Currency(str, enum.Enum):  # noqa: UP042 (a StrEnum formats as its value)
    EUR = "eur"


class Level(int, enum.Enum):
    LOW = 1


class Region(enum.StrEnum):
    EU = "eu"


class Market(NamedTuple):
    region: Region
    currency: Currency


class Till(Actor):
    async def text(self) -> str:
        return f"{self.context.key} {self.context.key!s}"

    async def market(self) -> tuple[bool, str]:
        key: Any = self.context.key
        return key.region is Region.EU, f"{key.currency}"


@simulated
async def test_a_member_stays_only_if_it_formats_as_its_value() -> None:
    async with cluster(2) as c:
        for key in (Currency.EUR, Level.LOW, Region.EU):
            assert await c.ref(Till, key).text() == f"{key.value} {key.value}"
        assert await c.ref(Till, Market(Region.EU, Currency.EUR)).market() == (True, "eur")

"""An actor receives a `Kept` as a handle, and fetches its value by awaiting it."""

from ringcast import Actor, Kept
from tests.unit.runtime.places import Place


class Reader(Actor, name="kept.Reader"):
    async def total(self, numbers: Kept[list[int]]) -> int:
        return sum(await numbers)


async def test_an_actor_awaits_a_kept_value(place: Place) -> None:
    numbers = await place.node.put([1, 2, 3])
    assert await place.node.ref(Reader, "a").total(numbers) == 6

"""Large buffers in a list of records are copied when the list is sent, as in any other list."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import pytest

from ringcast import Actor, submit, tell
from ringcast.runtime.codec.columns import SHORTEST
from tests.unit.runtime.places import REMOTE, a_place


@dataclass
class Tile:
    pixels: Any


class Mosaic(Actor):
    def __init__(self) -> None:
        self.tiles: list[Tile] = []

    async def put(self, tiles: list[Tile]) -> None:
        self.tiles = tiles

    async def get(self) -> list[Tile]:
        return self.tiles

    async def paint(self) -> None:
        self.tiles[-1].pixels[-1] = 1


@pytest.mark.parametrize("count", [SHORTEST - 1, SHORTEST])
@pytest.mark.parametrize("make", [bytearray, partial(np.zeros, dtype="u1")], ids=["bytearray", "array"])
async def test_later_changes_reach_neither_an_argument_nor_a_reply(count: int, make: Any) -> None:
    tiles = [Tile(make(1 << 18)) for _ in range(count)]
    async with a_place(REMOTE) as place:
        mosaic = place.node.ref(Mosaic, 0)
        await mosaic.put(tiles)
        await mosaic.paint()  # the buffers arrive writable
        await tell(mosaic.put, tiles)
        tiles[-1].pixels[-1] = 2
        before = submit(mosaic.get)
        await mosaic.paint()
        assert (await before)[-1].pixels[-1] == 0

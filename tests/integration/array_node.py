"""A node that returns the buffers it gets, and says how they arrived. It also runs on the release before."""

from __future__ import annotations

import asyncio
import hashlib
import os
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import numpy as np

import ringcast
from ringcast import Actor, Node, Seeds


def describe(value: Any) -> Any:
    """Return the types, the layouts and the content of the buffers in a value."""
    kind: Any = value.__class__
    if kind is dict:
        return {key: describe(item) for key, item in value.items()}
    if kind in (list, tuple):
        return kind(map(describe, value))
    if kind is np.ndarray:
        return ["ndarray", value.dtype.str, list(value.shape), hashlib.sha256(value.tobytes()).digest()]
    if kind in (bytes, bytearray, memoryview, str):
        return [kind.__name__, hashlib.sha256(value.encode() if kind is str else bytes(value)).digest()]
    return value


def arrays_in(value: Any) -> list[Any]:
    """Return the numpy arrays in a value."""
    kind: Any = value.__class__
    if kind in (dict, list, tuple):
        return [array for item in (value.values() if kind is dict else value) for array in arrays_in(item)]
    return [value] if kind is np.ndarray else []


def overwrite(value: Any) -> None:
    """Change each array in a value in place."""
    for array in arrays_in(value):
        array[...] = 1


class ArrayMirror(Actor, name="arrays.Mirror"):
    def __init__(self, value: Any = None) -> None:
        self.value = value

    async def keep(self, value: Any) -> None:
        self.value = value

    async def kept(self) -> Any:
        return self.value

    async def items(self, count: int) -> AsyncIterator[Any]:
        for _ in range(count):
            yield self.value

    async def change(self) -> Any:
        """Describe the value, and then overwrite it."""
        described = describe(self.value)
        overwrite(self.value)
        return described

    async def addresses(self) -> list[int]:
        return [array.ctypes.data for array in arrays_in(self.value)]

    async def filled(self, number: int, size: int) -> Any:
        return np.full(size, number, "u1")

    async def become(self, user: int) -> None:
        os.setuid(user)


async def serve(cluster: str, seed: str) -> None:
    async with Node(
        cluster=cluster, discovery=[Seeds([seed])], listen="127.0.0.1:0", bootstrap="join", hosts=[__name__]
    ):
        await asyncio.to_thread(sys.stdin.read)


def main() -> None:
    assert Path(ringcast.__file__).resolve().is_relative_to(Path.cwd()), "the node must run the code of its folder"
    asyncio.run(serve(*sys.argv[1:]))

"""A node that returns the buffers it gets, and says how they arrived. It also runs on the code of release 0.7."""

from __future__ import annotations

import asyncio
import hashlib
import sys
from pathlib import Path
from typing import Any

import numpy as np

import ringcast
from ringcast import Actor, Node, Seeds


def describe(value: Any) -> Any:
    """Return the types, the writability and the content of the buffers in a value."""
    if isinstance(value, dict):
        return {key: describe(item) for key, item in value.items()}  # pyright: ignore[reportUnknownVariableType]
    if isinstance(value, list):
        return [describe(item) for item in value]  # pyright: ignore[reportUnknownVariableType]
    view = memoryview(value)
    layout = [value.dtype.str, value.flags.f_contiguous] if isinstance(value, np.ndarray) else []
    return [
        type(value).__name__,
        view.readonly,
        list(view.shape or ()),
        layout,
        hashlib.sha256(view.tobytes()).digest(),
    ]


class ArrayMirror(Actor, name="arrays.Mirror"):
    async def reflect(self, value: Any) -> tuple[Any, Any]:
        return describe(value), value


async def serve(cluster: str, seed: str) -> None:
    async with Node(cluster=cluster, discovery=[Seeds([seed])], bootstrap="join", hosts=[__name__]):
        await asyncio.to_thread(sys.stdin.read)


def main() -> None:
    assert Path(ringcast.__file__).resolve().is_relative_to(Path.cwd()), "the node must run the code of its folder"
    asyncio.run(serve(*sys.argv[1:]))

"""Large buffers cross between this code and release 0.7 with the types and the writability that 0.7 gives them."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from ringcast import Node
from tests.integration import array_node
from tests.integration.array_node import ArrayMirror, describe
from tests.released.check import CHECKOUT, extract
from tests.unit.runtime.places import new_cluster

pytestmark = [pytest.mark.slow, pytest.mark.smoke]

SIZE = 3 << 20


def buffers() -> list[Any]:
    data = np.random.default_rng(0).bytes(SIZE)
    frozen = np.frombuffer(data, "u1")
    by_columns = np.asfortranarray(frozen.view("i4").reshape(3, -1))
    return [frozen, frozen.copy(), by_columns, frozen[::2], data, bytearray(data), memoryview(data)]


def expected(value: Any, *, is_nested: bool) -> Any:
    """Describe a buffer as it arrives. An array in a container is writable, and a large one by itself is not."""
    if isinstance(value, np.ndarray):
        value = value.copy(order="A")  # pyright: ignore[reportUnknownVariableType]
        value.flags.writeable = is_nested
    return describe(value)


@pytest.mark.parametrize("other", ["8e773a15", "this code"])
async def test_buffers_arrive_alike_in_both_directions(other: str, tmp_path: Path) -> None:
    source = CHECKOUT
    if other != "this code":
        source = extract(other, tmp_path)
        shutil.copy(array_node.__file__, source / "tests" / "integration")
    async with Node(cluster=new_cluster(), discovery=[], hosts=[]) as node:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", f"from {array_node.__name__} import main; main()", node.cluster, str(node.address)),
            cwd=source,
            env=os.environ | {"PYTHONPATH": str(source)},
            stdin=asyncio.subprocess.PIPE,
        )
        try:
            await node.wait_for_members(2, 120)
            mirror = node.ref(ArrayMirror, 0)
            for value in buffers():
                there, back = await mirror.reflect(value)
                assert there == expected(value, is_nested=False)
                assert describe(back) == expected(value, is_nested=True)  # The reply is a tuple.

            nested = {"layers": buffers()}
            there, back = await mirror.reflect(nested)
            assert there == describe(back) == {"layers": [expected(one, is_nested=True) for one in nested["layers"]]}
        finally:
            assert process.stdin is not None
            process.stdin.close()
            await process.wait()

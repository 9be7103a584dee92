"""Generated values with large buffers, and a program that sends them in every way and checks what arrives."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import numpy as np

from ringcast import Node, props, submit, tell
from tests.integration.array_node import ArrayMirror, arrays_in, describe, overwrite

SIZES = [0, 8, 65_528, 65_536, 200_000, 262_136, 262_144, 300_000, 1_048_584]
"""In bytes, around each threshold."""


def a_buffer(chance: random.Random, size: int) -> Any:
    data = chance.randbytes(size)
    match chance.randrange(10):
        case 0:
            return data
        case 1:
            return bytearray(data)
        case 2:
            return memoryview(bytearray(data)) if size else data
        case 3:
            return chance.choice("xé€") * size
        case 4:
            return np.frombuffer(data, "u1")  # read-only
        case 5:
            return np.frombuffer(data * 2, "i2").copy()[::2]
        case 6:
            return np.asfortranarray(np.frombuffer(data, "u2").reshape(4, size // 8)).copy("F")
        case _:
            return np.frombuffer(data, chance.choice(["u1", ">i4", "i8"])).copy()


def a_value(chance: random.Random, depth: int = 0) -> Any:
    if depth == 3 or chance.random() < 0.4:
        return a_buffer(chance, 5_000_000 if chance.random() < 0.03 else chance.choice(SIZES))
    items = [a_value(chance, depth + 1) if chance.random() < 0.8 else depth for _ in range(chance.randint(1, 3))]
    return chance.choice([items, tuple(items), dict(enumerate(items))])


async def send_generated_values(node: Node, seed: int, count: int) -> None:
    """Have three callers at once send `count` values each to actors of another node, and get them back."""

    async def send(caller: int) -> None:
        chance = random.Random(f"{seed} {caller}")
        received: list[tuple[Any, Any]] = []
        for _ in range(count):
            value = a_value(chance)
            expected = describe(value)
            mirror: Any = node.ref(ArrayMirror, caller)
            sending = None
            match way := chance.choice(["ask", "keyword", "tell", "constructor"]):
                case "ask":
                    sending = submit(mirror.keep, value)
                case "keyword":
                    sending = submit(mirror.keep, value=value)
                case "tell":
                    await tell(mirror.keep, value)
                case _:
                    mirror = await node.spawn(props(ArrayMirror, value))
            overwrite([array for array in arrays_in(value) if array.flags.writeable])
            if sending is not None:
                await sending
            received += [(item, expected) async for item in mirror.items(chance.randrange(3))]
            reply = submit(mirror.kept)
            assert await mirror.change() == expected, way
            received.append((await reply, expected))
            assert [describe(one) for one, _ in received] == [described for _, described in received], way
            overwrite(received.pop()[0])
            received = received[-3:]

    await asyncio.gather(*map(send, range(3)))

"""A node on all interfaces, for test_lan_heals. It answers each line on its input with a report, and ends with it."""

from __future__ import annotations

import asyncio
import json
import os
import sys

from ringcast import Actor, CallError, Node, using

KEYS = 12


class Lamp(Actor, name="test.Lamp"):
    def __init__(self) -> None:
        self._made = os.urandom(4).hex()

    async def made(self) -> str:
        return self._made


async def main(secret: str) -> None:
    async def made(key: int) -> str | None:
        try:
            return await using(node.ref(Lamp, key), timeout=1).made()
        except CallError:
            return None

    async with Node(cluster="lan", listen="0.0.0.0:7400", secret=bytes.fromhex(secret)) as node:
        while await asyncio.to_thread(sys.stdin.readline):
            lamps = await asyncio.gather(*map(made, range(KEYS)))
            hosts = sorted(member.address.removesuffix(":7400") for member in node.members)
            print(json.dumps({"hosts": hosts, "lamps": lamps}), flush=True)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))

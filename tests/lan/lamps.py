"""One machine of `test_poor_links`. It calls all keys, and prints each turn that it runs and each loss of its lease."""

import asyncio
import sys
import time

from ringcast import Actor, LeaseLost, MemberLost, Node, Seeds, using

KEYS = 12


class Lamp(Actor, name="lan.Lamp"):
    async def on_start(self) -> None:
        self.started_at = time.monotonic()

    async def touch(self) -> None:
        sys.stdout.write(f"TURN {time.monotonic()} {self.context.key} {self.started_at}\n")


async def print_losses(node: Node) -> None:
    async for event in node.events():
        if isinstance(event, LeaseLost | MemberLost):
            sys.stdout.write(f"LOSS {type(event).__name__}\n")


async def main(own: str, *seeds: str) -> None:
    node = Node(cluster="lab", listen=own, secret="lab.secret", discovery=[Seeds(seeds)])
    async with node, asyncio.TaskGroup() as group:
        group.create_task(print_losses(node))
        while True:
            sys.stdout.write(f"MEMBERS {len(node.members) if node.ready else 0}\n")
            calls = [using(node.ref(Lamp, key), timeout=1).touch() for key in range(KEYS)]
            await asyncio.gather(asyncio.sleep(0.5), *calls, return_exceptions=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))

"""Front asks Middle, which tells Back. Run as a program, this is the middle node; it also runs on release 0.1.0."""

import asyncio
import sys

from ringcast import Actor, Labels, Node, tell


class Front(Actor, name="chain:Front", placement=Labels(tier="edge")):
    async def call(self) -> None:
        await self.context.ref(Middle, 1).call()


class Middle(Actor, name="chain:Middle", placement=Labels(tier="middle")):
    async def call(self) -> None:
        await tell(self.context.ref(Back, 1).call)


class Back(Actor, name="chain:Back", placement=Labels(tier="edge")):
    async def call(self) -> None:
        pass


async def serve() -> None:
    async with Node(cluster=sys.argv[1], discovery=[], labels={"tier": "middle"}) as node:
        print(node.address, flush=True)
        await asyncio.to_thread(sys.stdin.read)
    assert "opentelemetry" not in sys.modules

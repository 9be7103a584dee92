"""The program of each machine in `test_namespaces`. It starts one of everything, and keeps writing down what it sees.

Its arguments are the file to write, and the machine's label. The rest comes from ``RINGCAST_*`` variables.
"""

import asyncio
import json
import sys
import time
from pathlib import Path
from typing import Any

from ringcast import Actor, ChildSpec, Labels, Node, RingcastError, Supervisor, props

ticked_at: dict[str, float] = {}


class Instrument(Actor, name="lan.Instrument"):
    def __init__(self, name: str = "kept") -> None:
        self._name = name

    async def on_start(self) -> None:
        self.context.every(0.2, self.tick)

    async def tick(self) -> None:
        ticked_at[self._name] = time.monotonic()

    async def keep(self) -> None:
        await self.context.keep_running()

    async def ping(self) -> None: ...


class Lab(Supervisor, name="lan.Lab"):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Instrument, "child"), name="child")]


async def main(file: Path, bench: str) -> None:
    async with Node(labels={"bench": bench}) as node:
        lab = await node.supervise(Lab)
        named = await node.spawn(props(Instrument, "named"), name="named")
        own = await node.spawn(props(Instrument, f"own {bench}"), name=f"own {bench}", on=Labels(bench=bench))
        pool = await node.pool(props(Instrument, "pool"), size=1, name="pool")
        await node.ref(Instrument, "kept").keep()  # and never a message again

        async def ping_child() -> None:
            await (await lab.child("child")).ping()

        async def answers(call: Any) -> bool:
            try:
                await asyncio.wait_for(call(), 0.5)
            except RingcastError, LookupError, TimeoutError:
                return False
            return True

        while True:
            answered = await asyncio.gather(*map(answers, (ping_child, named.ping, own.ping, pool.ping)))
            seen = {
                "at": time.monotonic(),
                "members": sorted(member.address for member in node.members),
                "answers": all(answered),
                "runs": [name for name, at in ticked_at.items() if time.monotonic() - at < 0.5],
            }
            file.with_suffix(".new").write_text(json.dumps(seen))
            file.with_suffix(".new").replace(file)
            await asyncio.sleep(0.1)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), sys.argv[2]))

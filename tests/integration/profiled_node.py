"""Runs a busy node, and prints what `ringcast profile` says about it: ``python -m tests.integration.profiled_node``."""

import asyncio
import sys

from ringcast import Node, run
from tests.integration.hot_lines import Mill, crunch


async def main(seconds: str = "3") -> None:
    async with Node(cluster="profiled", discovery=[], store="memory:") as node:
        await (await node.enqueue(crunch, 0)).result()
        running = await node.enqueue(crunch, 600)
        words = "profile", f"--seconds={seconds}", "--json", f"--node={node.address}", "--cluster=profiled"
        command = await asyncio.create_subprocess_exec(sys.executable, "-m", "ringcast", *words)
        while command.returncode is None:
            await node.ref(Mill, 1).grind("")
            await asyncio.sleep(0.01)
        await running.cancel()


if __name__ == "__main__":
    run(main(*sys.argv[1:]))

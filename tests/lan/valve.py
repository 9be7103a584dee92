"""The program of two machines in `test_namespaces`, of which one has a valve. Its argument is the machine's label.

The driver's call lasts until three seconds after its node has lost its lease. Each event is a line in ``valve.log``.
"""

import asyncio
import sys
import time
from pathlib import Path

from ringcast import Actor, Labels, LeaseLost, Node, props, tell

LOG = Path("valve.log")


def record(event: str) -> None:
    with LOG.open("a") as file:
        print(event, file=file)


class Driver:
    def __enter__(self) -> None:
        record("enter")

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        time.sleep(2)  # until the node serves again, so that the next driver would overtake this one
        record("exit" if kind is None else f"exit with {kind.__name__}")

    def dose(self) -> None:
        record("open")
        try:
            while "lease lost" not in LOG.read_text():
                time.sleep(0.05)
            time.sleep(3)
        finally:
            record("finally")


class Valve(Actor, name="lan.Valve"):
    async def on_start(self) -> None:
        self.driver = await self.context.isolate(Driver, call_timeout=60)

    async def on_stop(self, reason: str) -> None:
        await self.driver.call(lambda _: record("on_stop"))

    async def dose(self) -> None:
        await self.driver.call(Driver.dose)


async def main(bench: str) -> None:
    async with Node(
        listen="0.0.0.0:7400", secret="lab.secret", labels={"bench": bench}, split_brain="continue"
    ) as node:
        if bench == "valve":
            await node.wait_for_members(2, timeout=90)
            valve = await node.spawn(props(Valve), name="valve", on=Labels(bench="valve"))
            await tell(valve.dose)
            async for event in node.events():
                if isinstance(event, LeaseLost):
                    record("lease lost")
        await node.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))

"""A mistake on purpose: two actors that ask each other in one chain of calls.

    python examples/cycle_mistake.py

Expect an immediate ``CallCycle`` that names the actors, then ``the log of Left: ['told']``. An actor handles one
message at a time, so Left and Right would wait for each other. To fix that, use `tell`, as the second attempt does, or
mark the handler with ``@handler(reentrant=True)``.
"""

from ringcast import Actor, CallCycle, Node, run, tell


class Left(Actor):
    def __init__(self) -> None:
        self._log: list[str] = []

    async def play(self) -> str:
        return await self.context.ref(Right, "r").reply()

    async def play_told(self) -> None:
        await tell(self.context.ref(Right, "r").reply_told)

    async def note(self, what: str) -> None:
        self._log.append(what)

    async def log(self) -> list[str]:
        return self._log


class Right(Actor):
    async def reply(self) -> str:
        await self.context.ref(Left, "l").note("asked")  # the mistake: Left waits for us
        return "never"

    async def reply_told(self) -> None:
        await self.context.ref(Left, "l").note("told")  # Left's turn is over: nobody waits

    async def idle(self) -> None:
        """Answer once all messages before this one are handled."""


async def main() -> None:
    async with Node(cluster="cycle-example") as node:
        left = node.ref(Left, "l")
        right = node.ref(Right, "r")
        try:
            await left.play()
        except CallCycle as error:
            print(f"{type(error).__name__}: {error}")
        await left.play_told()
        await right.idle()
        print(f"the log of Left: {await left.log()}")


if __name__ == "__main__":
    run(main())

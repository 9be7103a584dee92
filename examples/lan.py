"""Nodes of a LAN that find each other, with one secret and nothing else to set up.

    ringcast secret new lan.secret          # once; then copy it to each machine: scp -p lan.secret …
    python examples/lan.py lan.secret       # on each machine, or in two terminals of one

Expect each node to list the members within seconds, and all to write to one board. Stop the board's node with Ctrl-C,
and the count continues on another. Only machines with the secret can join. Without multicast (clouds, some WLANs),
name a node with ``--seed 10.0.0.5:7400``. docs/guides/lan.md has the recipe for a system that must last.
"""

import argparse
import asyncio
import contextlib
import socket

from ringcast import Actor, CallError, MemberJoined, MemberLeft, MemberLost, Node, Seeds, Zeroconf, run


class Board(Actor):
    async def write(self, line: str) -> tuple[int, str]:
        count, previous = await self.context.last_checkpoint((0, line))
        await self.context.checkpoint((count + 1, line))
        return count + 1, previous


async def tell_who_comes_and_goes(node: Node) -> None:
    events = node.events()
    for member in node.members:
        print(f"+ {member.id} at {member.address}", flush=True)
    async for event in events:
        match event:
            case MemberJoined(member):
                print(f"+ {member.id} at {member.address}", flush=True)
            case MemberLeft(member) | MemberLost(member):
                print(f"- {member.id} at {member.address}", flush=True)
            case _:
                pass


async def write_now_and_then(node: Node, interval: float) -> None:
    board = node.ref(Board, "hall")
    while True:
        with contextlib.suppress(CallError):  # its node was just lost: the next line finds it elsewhere
            number, before = await board.write(f"{socket.gethostname()} {node.id}")
            where = await node.locate(board)
            print(f"line {number}, on {where.id}; the one before is by {before}", flush=True)
        await asyncio.sleep(interval)


async def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("secret", help="the file that `ringcast secret new` made")
    options.add_argument("--listen", default="0.0.0.0:7400-7419", help="where to listen [default: %(default)s]")
    options.add_argument("--seed", action="append", default=[], metavar="HOST:PORT", help="a node to join")
    options.add_argument("--interval", type=float, default=1.0, help="seconds between two lines [default: 1]")
    given = options.parse_args()

    discovery = [Seeds(given.seed)] if given.seed else [Zeroconf()]
    node = Node(cluster="lan-example", listen=given.listen, secret=given.secret, discovery=discovery)
    async with node, asyncio.TaskGroup() as work:
        print(f"this is {node.id} at {node.address}", flush=True)
        doing = tell_who_comes_and_goes(node), write_now_and_then(node, given.interval)
        tasks = [work.create_task(one) for one in doing]
        await node.serve_forever()
        for task in tasks:
            task.cancel()


if __name__ == "__main__":
    run(main())

"""A small ask through the HTTP gateway, beside a FastAPI route that makes it: ``python -m benchmarks gateway``.

The times are CPU time of uvicorn, the nodes and a minimal client together.
"""

import argparse
import asyncio
import uuid
from functools import partial

import uvicorn
from fastapi import FastAPI
from pydantic import BaseModel

from benchmarks.costs.paired import compare
from ringcast import Actor, Node, Seeds, run
from ringcast.http import gateway
from ringcast.runtime.http.ports import listen

GOAL = 1.3
BODY = '{"item": "tea", "n": 2}'
HEADERS = f"Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {len(BODY)}\r\n"


class Cart(Actor, name="gateway:Cart", expose=True):
    async def add(self, item: str, n: int) -> int:
        return n


class Line(BaseModel):
    item: str
    n: int


async def measure_on(node: Node) -> tuple[float, float]:
    async def by_hand(key: str, line: Line) -> int:
        return await node.ref(Cart, key).add(line.item, line.n)

    async def post(prefix: str) -> None:
        writer.write(f"POST /{prefix}/Cart/ann/add HTTP/1.1\r\n{HEADERS}\r\n{BODY}".encode())
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200")
        assert await reader.readexactly(1) == b"2"

    app = FastAPI()
    app.post("/hand/Cart/{key}/add")(by_hand)
    app.mount("/actors", gateway(node, [Cart]))
    listener = listen("127.0.0.1", 0)
    server = uvicorn.Server(uvicorn.Config(app, log_level="error", access_log=False))
    serving = asyncio.create_task(server.serve([listener]))
    reader, writer = await asyncio.open_connection(*listener.getsockname())
    try:
        return await compare(partial(post, "hand"), partial(post, "actors"), count=50)
    finally:
        writer.close()
        server.should_exit = True
        await serving


async def measure() -> bool:
    cluster = uuid.uuid4().hex
    async with (
        Node(cluster=cluster, discovery=[]) as owner,
        Node(cluster=cluster, discovery=[Seeds([owner.address])], bootstrap="join", hosts=[]) as other,
    ):
        results = {"local": await measure_on(owner), "remote": await measure_on(other)}
    for where, (base, ratio) in results.items():
        print(f"{where} actor: {ratio:.2f} times the FastAPI route's {base:.0f} us (goal at most {GOAL})")
    return all(ratio <= GOAL for _, ratio in results.values())


def main(arguments: list[str] | None = None) -> int:
    argparse.ArgumentParser(prog="python -m benchmarks gateway", description=__doc__).parse_args(arguments)
    return 0 if run(measure()) else 1

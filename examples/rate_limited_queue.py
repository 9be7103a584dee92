"""Import a catalogue from a rate-limited web API with two nodes, one of which is killed halfway.

    python examples/rate_limited_queue.py [--products 300]

Expect a progress bar, and a last line that ends with ``each is stored, and correct``.

A queue holds the products to fetch, one limiter paces all nodes, and a dict stores the results. The API, which this
script serves itself, fails now and then. The queue repeats those items, and the ones that the killed node had taken.
Storing a product twice does no harm. A topic feeds the progress bar.
"""

import argparse
import asyncio
import contextlib
import http.client
import json
import os
import sys
import tempfile
import time
from collections import Counter
from dataclasses import asdict, dataclass

from rich.progress import Progress

from ringcast import Node, Seeds, run

PER_SECOND = 50


@dataclass
class Product:
    name: str
    cents: int


def download(port: int, number: int) -> Product:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as api:
        api.request("GET", f"/{number}")
        with api.getresponse() as response:
            if response.status != 200:
                raise ConnectionError(f"product {number}: status {response.status}")
            return Product(**json.load(response))


async def import_products(node: Node, port: int) -> None:
    """The importer itself. Run it on as many nodes as you like."""

    async def fetch(number: int) -> None:
        async with node.limiter("catalogue", PER_SECOND // 5, 0.2):  # a short period gives an even pace
            product = await asyncio.to_thread(download, port, number)
        await node.dict("products", Product).set(number, product)
        await node.topic("imported", int).publish(number)

    await node.queue("to import", int, tries=10).serve(fetch, at_once=4)


class Catalogue:
    """The web API. The first request for every 25th product fails."""

    def __init__(self, count: int) -> None:
        self.products = {number: Product(f"product {number}", number * 37 % 5000) for number in range(count)}
        self.requests = Counter[int]()

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError):
            number = int((await reader.readuntil(b"\r\n\r\n")).split()[1][1:])
            self.requests[number] += 1
            if number % 25 == 0 and self.requests[number] == 1:
                writer.write(b"HTTP/1.0 503 Service Unavailable\r\n\r\n")
            else:
                writer.write(b"HTTP/1.0 200 OK\r\n\r\n" + json.dumps(asdict(self.products[number])).encode())


async def serve(cluster: str, seed: str, store: str, port: str) -> None:
    async with Node(cluster=cluster, discovery=[Seeds([seed])], bootstrap="join", store=store) as node:
        importing = asyncio.create_task(import_products(node, int(port)))
        await asyncio.to_thread(sys.stdin.read)  # ends when the first process closes it, or dies
        importing.cancel()


async def start(stack: contextlib.AsyncExitStack, *arguments: str) -> asyncio.subprocess.Process:
    command = [sys.executable, __file__, "--serve", *arguments]
    process = await asyncio.create_subprocess_exec(*command, stdin=asyncio.subprocess.PIPE)
    assert process.stdin is not None
    stack.push_async_callback(process.wait)
    stack.callback(process.stdin.close)
    return process


async def main(count: int) -> int:
    catalogue = Catalogue(count)
    async with asyncio.timeout(100 + count / 10), contextlib.AsyncExitStack() as stack:
        api = await stack.enter_async_context(await asyncio.start_server(catalogue.answer, "127.0.0.1", 0))
        store = f"sqlite:///{stack.enter_context(tempfile.TemporaryDirectory())}/products.db"
        node = await stack.enter_async_context(Node(cluster=f"importer-{os.getpid()}", discovery=[], store=store))
        arguments = node.cluster, node.address, store, str(api.sockets[0].getsockname()[1])
        importers = [await start(stack, *arguments) for _ in range(2)]
        await node.wait_for_members(3)
        imported = await stack.enter_async_context(node.topic("imported", int).subscribe())
        queue = node.queue("to import", int, tries=10)
        products = node.dict("products", Product)
        began = time.monotonic()
        missing = set(catalogue.products)
        await asyncio.gather(*(queue.put(number, id=number) for number in missing))
        with Progress() as progress:
            bar = progress.add_task("importing", total=count)
            while missing:
                try:
                    missing.discard(await asyncio.wait_for(anext(imported), 2))
                except TimeoutError:  # a topic may lose the last messages of a killed node; the dict loses nothing
                    missing.difference_update(await products.get_many(missing))
                progress.update(bar, completed=count - len(missing))
                if len(missing) <= count / 2 and len(importers) == 2:
                    importers.pop().kill()
                    print(f"killed a node after {count - len(missing)} products")
        seconds = time.monotonic() - began
        requests = catalogue.requests.total()
        stored = await products.get_many(catalogue.products)
    print(f"{requests} requests in {seconds:.1f} s, with a limit of {PER_SECOND} a second")
    is_right = stored == catalogue.products and requests <= PER_SECOND * (seconds + 0.2)
    print(f"{count} products: {'each is stored, and correct' if is_right else 'THE RESULT IS WRONG'}")
    return 0 if is_right else 1


if __name__ == "__main__":
    os.environ.setdefault("RINGCAST_LOG", "critical")
    if sys.argv[1:2] == ["--serve"]:
        run(serve(*sys.argv[2:6]))
        sys.exit(0)
    parser = argparse.ArgumentParser(description="Import a catalogue, and kill a node halfway.")
    parser.add_argument("--products", type=int, default=300)
    sys.exit(run(main(parser.parse_args().products)))

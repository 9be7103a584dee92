"""Nodes behind PgBouncer in session mode, and behind a proxy that refuses start-up settings, on the loopback."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncGenerator, AsyncIterator

from benchmarks.servers import NoServer, Server, postgresql_server
from ringcast import DurableActor, Node
from tests.postgresql_pair import pgbouncer

from .figures import Figure

__all__ = ["failed_calls", "poolers", "refusing_proxy"]

REFUSED = b"statement_timeout", b"jit"


class Visits(DurableActor[int], name="poolers.Visits"):
    async def add(self) -> int:
        self.state += 1
        return self.state


@contextlib.asynccontextmanager
async def refusing_proxy(server: Server) -> AsyncIterator[str]:
    """Yield the address of a proxy that refuses some settings at the start of a connection, as RDS Proxy does."""
    serving: set[asyncio.Task[None]] = set()

    async def pipe(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            length = await reader.readexactly(4)
            start = await reader.readexactly(int.from_bytes(length) - 4)
            if any(name in REFUSED for name in start[4:].split(b"\0")[::2]):
                fields = b"SFATAL\0VFATAL\0C0A000\0MFeature not supported\0\0"
                writer.write(b"E" + (len(fields) + 4).to_bytes(4) + fields)
                return
            answers, requests = await asyncio.open_connection("127.0.0.1", server.port)
            requests.write(length + start)
            await asyncio.gather(pipe(reader, requests), pipe(answers, writer))

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        serving.add(asyncio.create_task(serve(reader, writer)))

    async with await asyncio.start_server(accept, "127.0.0.1", 0) as proxy:
        yield f"postgresql://ringcast@127.0.0.1:{proxy.sockets[0].getsockname()[1]}/postgres?sslmode=disable"
        await asyncio.gather(*serving)


async def failed_calls(store: str, count: int, seconds: float) -> list[BaseException]:
    """Run so many nodes whose store decides, and return the errors of ten saves a second."""
    secret, cluster = os.urandom(32), os.urandom(4).hex()
    nodes = [Node(cluster=cluster, store=store, secret=secret, split_brain="store", discovery=[]) for _ in range(count)]

    async def visit(number: int) -> int:
        await asyncio.sleep(number / 10)
        return await nodes[number % count].ref(Visits, number % 13).add()

    try:
        await asyncio.gather(*(node.start() for node in nodes))
        await asyncio.gather(*(node.wait_for_members(count, 60) for node in nodes))
        results = await asyncio.gather(*map(visit, range(int(10 * seconds))), return_exceptions=True)
    finally:
        await asyncio.gather(*(node.leave() for node in nodes))
    return [one for one in results if isinstance(one, BaseException)]


async def poolers(seconds: int) -> AsyncGenerator[Figure]:
    """Run each case for so long."""

    def figure(what: str, errors: list[BaseException]) -> Figure:
        return Figure(f"{what}: failed calls", f"{len(errors)} of {10 * seconds}", "0", not errors)

    try:
        with postgresql_server() as server:
            async with refusing_proxy(server) as address:
                yield figure("a proxy that refuses start-up settings", await failed_calls(address, 2, seconds))
            with pgbouncer(server, "session") as pooler:
                for count, each in ((2, "two connections"), (4, "one connection")):
                    what = f"PgBouncer in session mode with {each} for each node"
                    yield figure(what, await failed_calls(pooler.address, count, seconds))
    except NoServer as error:
        yield Figure("poolers", str(error), "docs/operations/stores.md")

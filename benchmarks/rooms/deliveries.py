"""CPU time for each line that is delivered to a socket, in two workers and their Redis or PostgreSQL together.

A socket says a line of 100 bytes, and every socket of its room gets it. The sockets of a room alternate between the two
workers. The systems run one after another, each with new workers and new servers.
"""

import asyncio
import itertools
import resource
import statistics
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from typing import NamedTuple

from ..servers import Server, postgresql_server, redis_server
from .clients import CountingClient, SocketIOClient, Tally
from .workers import WebWorker, cpu_seconds, two_workers


class System(NamedTuple):
    """An application, and what starts each of its servers, by the variable in which it finds that server's address."""

    title: str
    app: str
    servers: Mapping[str, Callable[[], AbstractContextManager[Server]]]
    client: type[CountingClient] = CountingClient


REDIS = {"ROOMS_SERVER": partial(redis_server, settings={"appendonly": "no"})}

SYSTEMS = {
    "redis": System("Redis by hand", "with_redis:app", REDIS),
    "socketio": System("python-socketio", "with_socketio:app", REDIS, SocketIOClient),
    "channels": System("Channels", "with_channels:app", REDIS),
    "topic": System("Topic", "with_ringcast:topic_app", {}),
    "socketio_saved": System(
        "python-socketio, with an `INSERT`",
        "with_socketio_saved:app",
        {**REDIS, "ROOMS_DATABASE": postgresql_server},
        SocketIOClient,
    ),
    "follow": System("`follow`, which also commits", "with_ringcast:follow_app", {"ROOMS_SERVER": postgresql_server}),
}


class RoomShape(NamedTuple):
    """A load: its rooms, the sockets in each, how many rooms speak at once, and how many lines make a round."""

    rooms: int
    sockets: int
    rooms_at_once: int
    lines: int

    @property
    def title(self) -> str:
        return f"One room of {self.sockets:,}" if self.rooms == 1 else f"{self.rooms:,} rooms of {self.sockets}"


class Audience:
    """The sockets of one system under one load."""

    def __init__(self, system: System, shape: RoomShape, workers: list[WebWorker], servers: Iterable[Server]) -> None:
        self._system = system
        self._shape = shape
        self._workers = workers
        self._pids = [worker.pid for worker in workers]
        self._pids += [server.process.pid for server in servers if server.process is not None]
        self._tally = Tally()
        self._rooms: list[list[CountingClient]] = []
        self._line_numbers = itertools.count()

    async def join(self) -> None:
        """Connect all sockets, fifty at a time, and warm every room up with a line from each worker."""
        shape = self._shape
        seats = [(room, seat) for room in range(shape.rooms) for seat in range(shape.sockets)]
        clients: list[CountingClient] = []
        for start in range(0, len(seats), 50):
            clients += await asyncio.gather(*(self._connect(*seat) for seat in seats[start : start + 50]))
        self._rooms = [clients[start : start + shape.sockets] for start in range(0, len(clients), shape.sockets)]
        await self._say(2 * shape.rooms)

    async def _connect(self, room: int, seat: int) -> CountingClient:
        client = self._system.client(f"room-{self._shape.sockets}-{room}", self._tally)
        port = self._workers[(room + seat) % 2].port
        await asyncio.get_running_loop().create_connection(lambda: client, "127.0.0.1", port)
        await asyncio.wait_for(client.has_joined.wait(), 120)
        return client

    async def _say(self, lines: int) -> None:
        """Have the rooms say lines in turn. A room's speaker alternates between the two workers."""
        shape = self._shape
        for _ in range(lines // shape.rooms_at_once):
            self._tally.expect(shape.rooms_at_once * shape.sockets)
            for number in itertools.islice(self._line_numbers, shape.rooms_at_once):
                lap, room = divmod(number, shape.rooms)
                self._rooms[room][lap % 2].say()
            await self._tally.wait()

    async def measure_round(self) -> float:
        """Return the microseconds of CPU time for each delivery of one round."""
        before = cpu_seconds(self._pids)
        await self._say(self._shape.lines)
        return (cpu_seconds(self._pids) - before) / (self._shape.lines * self._shape.sockets) * 1e6

    def disconnect(self) -> None:
        for client in itertools.chain(*self._rooms):
            client.transport.abort()


async def measure(system: System, shape: RoomShape, rounds: int, servers: Mapping[str, Server]) -> float:
    """Return a system's median microseconds for a delivery, in new workers."""
    addresses = {variable: server.address for variable, server in servers.items()}
    async with two_workers(f"{__package__}.{system.app}", addresses) as workers:
        audience = Audience(system, shape, workers, servers.values())
        try:
            await audience.join()
            return statistics.median([await audience.measure_round() for _ in range(rounds)])
        finally:
            audience.disconnect()


def print_table(names: Sequence[str], rounds: int, scale: float) -> None:
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most_files, 10_000), most_files))
    systems = [SYSTEMS[name] for name in names]
    count = max(round(1000 * scale), 10)
    shapes = [
        RoomShape(rooms=1, sockets=count, rooms_at_once=1, lines=20),
        RoomShape(rooms=count, sockets=5, rooms_at_once=10, lines=count),
    ]

    print("| µs of CPU time for each delivery | " + " | ".join(system.title for system in systems) + " |")
    print("| --- |" + " ---: |" * len(systems))
    for shape in shapes:
        costs: list[float] = []
        for system in systems:
            with ExitStack() as stack:
                servers = {variable: stack.enter_context(start()) for variable, start in system.servers.items()}
                costs.append(asyncio.run(measure(system, shape, rounds, servers)))
        print(f"| {shape.title} | " + " | ".join(f"{cost:.0f}" for cost in costs) + " |", flush=True)

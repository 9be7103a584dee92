"""The processes of the benchmark `arrays`: ``array_sides SYSTEM FOLDER [ADDRESS]``.

Without an address, the process receives: it prints its address, and answers each call with its CPU time so far. With
one, it reads the names of payloads, and prints the CPU seconds of a call with each. Both end with their input.

Each system is imported only when it is used, because xoscar has an environment of its own.
"""

import asyncio
import importlib
import os
import socket
import ssl
import struct
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import numpy as np
import uvloop

from .worker import free_address

SIZE = 40_000_000
CALLS = 3
SECONDS = struct.Struct("d")


async def receive_at(address: str) -> None:
    print(address, flush=True)
    await asyncio.to_thread(sys.stdin.read)


async def send_with(call: Callable[[Any], Awaitable[float]]) -> None:
    payloads = {
        "array": np.ones(SIZE, "u1"),
        "dict": {f"layer {number}": np.ones(SIZE // 10, "u1") for number in range(10)},
    }
    while name := (await asyncio.to_thread(sys.stdin.readline)).strip():
        totals = [await call(payloads[name]) + time.process_time() for _ in range(CALLS + 1)]
        print((totals[-1] - totals[0]) / CALLS, flush=True)


async def with_ringcast(folder: Path, address: str = "") -> None:
    from ringcast import Node, Seeds

    from .actors import ArraySink

    cluster = f"arrays-{os.getppid()}"
    if address:
        async with Node(cluster=cluster, discovery=[Seeds([address])], bootstrap="join", hosts=[]) as node:
            await send_with(node.ref(ArraySink, 0).take)
    else:
        async with Node(cluster=cluster, discovery=[], listen="127.0.0.1:0") as node:
            await receive_at(node.address)


async def with_xoscar(folder: Path, address: str = "") -> None:
    xoscar = importlib.import_module("xoscar")
    if address:
        sink = await xoscar.actor_ref(address=address, uid="sink")
        await send_with(sink.take)
    else:
        actors = importlib.import_module("benchmarks.calls.with_xoscar")
        async with await xoscar.create_actor_pool(free_address(), n_process=0) as pool:
            await xoscar.create_actor(actors.ArraySink, address=pool.external_address, uid="sink")
            await receive_at(pool.external_address)


async def with_socket(folder: Path, port: str = "") -> None:
    if not port:
        listener = socket.create_server(("127.0.0.1", 0))
        threading.Thread(target=serve_socket, args=(listener, folder), daemon=True).start()
        await receive_at(str(listener.getsockname()[1]))
        return
    context = ssl.create_default_context(cafile=folder / "certificate.pem")
    with context.wrap_socket(socket.create_connection(("127.0.0.1", int(port))), server_hostname="localhost") as line:

        async def call(array: Any) -> float:
            line.sendall(array.data)
            return float(SECONDS.unpack(line.recv(SECONDS.size))[0])

        await send_with(call)


def serve_socket(listener: socket.socket, folder: Path) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "certificate.pem", folder / "key.pem")
    with listener, context.wrap_socket(listener.accept()[0], server_side=True) as line:
        while True:
            missing = np.empty(SIZE, "u1").data
            while missing:
                count = line.recv_into(missing)
                if not count:
                    return
                missing = missing[count:]
            line.sendall(SECONDS.pack(time.process_time()))


if __name__ == "__main__":
    side = {"ringcast": with_ringcast, "xoscar": with_xoscar, "socket": with_socket}[sys.argv[1]]
    uvloop.run(side(Path(sys.argv[2]), *sys.argv[3:]))

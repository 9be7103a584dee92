"""The baseline T1 over the event loop's own TLS, with the certificates and cipher that nodes use."""

from __future__ import annotations

import asyncio
import sys

import uvloop

from benchmarks.child import Child, ready
from benchmarks.limits import Caller, Echo
from benchmarks.workloads import Measurement, count_of, payload, sequential
from ringcast.security.channels import LINKS
from ringcast.security.trust import Trust


async def serve() -> None:
    context = Trust.found(None, "benchmarks").serving(LINKS)
    server = await asyncio.get_running_loop().create_server(Echo, "127.0.0.1", 0, ssl=context)
    ready(str(server.sockets[0].getsockname()[1]))
    await server.serve_forever()


async def ask(count: int, port: int) -> Measurement:
    context = Trust.found(None, "benchmarks").dialling(LINKS)
    _, caller = await asyncio.get_running_loop().create_connection(Caller, "127.0.0.1", port, ssl=context)
    try:
        return await sequential(lambda i: caller.ask("ask", payload(i)), count)
    finally:
        caller.transport.abort()


if __name__ == "__main__":
    # The loop allocates 256 KiB for each TLS read, which glibc maps and unmaps until it has freed one larger block.
    bytearray(4 << 20)  # halves the baseline's latency
    if sys.argv[1] == "server":
        uvloop.run(serve())
    else:
        with Child("benchmarks.speed._tls_echo") as child:
            uvloop.run(ask(count_of(sys.argv[1], float(sys.argv[2])), int(child.address))).print()

"""The side of Erlang/OTP: ``with_erlang local|server|PORT``. It relays the requests to the loads in ``till.erl``.

A node has one scheduler, as a ringcast node has one event loop, and that sleeps when it is idle. The server listens
only on the loopback interface, and no name daemon runs. A node ends when its input does, and so with this process.
"""

import asyncio
import math
import os
import subprocess
import sys
from pathlib import Path

from .worker import IN_FLIGHT, IdleMemory, Timed, free_address, serve

SOURCE = Path(__file__).with_name("till.erl")
SERVER = "server@127.0.0.1"


class ErlangNode:
    """A running virtual machine."""

    def __init__(self, role: str, port: str) -> None:
        # The stage's folder. The first node writes a random cookie into it, which the second reads.
        folder = os.environ["XDG_DATA_HOME"]
        subprocess.run(["erlc", "-o", folder, SOURCE], check=True)
        command = ["erl", "-noshell", "+S", "1", "+sbwt", "none", "+P", "5000000", "-pa", folder]
        if role != "local":
            command += ["-start_epmd", "false", "-erl_epmd_port", port]
            command += ["-kernel", "inet_dist_use_interface", "{127,0,0,1}"]
            command += ["-name", SERVER] if role == "server" else ["-name", "caller@127.0.0.1", "-dist_listen", "false"]
        command += ["-s", "till", "main", role if role in ("local", "server") else SERVER]
        environment = {**os.environ, "HOME": folder, "ERL_CRASH_DUMP": os.devnull}
        self.process = subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        if (answer := self._read()) != "ready":
            raise RuntimeError(f"Erlang did not start: {answer}")

    def seconds_for(self, load: str, callers: int, calls_of_each: int) -> float:
        print(load, callers, calls_of_each, file=self.process.stdin, flush=True)
        return int(self._read()) / 1e6

    def _read(self) -> str:
        assert self.process.stdout
        return self.process.stdout.readline().strip()


class ErlangLoad:
    """A load of ``till.erl``, which checks the answers and takes the time. `worker.Load` describes the methods."""

    def __init__(self, node: ErlangNode, name: str, callers: int) -> None:
        self._node = node
        self._name = name
        self._callers = callers
        self._rate = 0.0

    async def warm_up(self) -> None:
        self._run(max(200, 4 * self._callers))

    async def round(self, seconds: float) -> tuple[int, float]:
        return self._run(max(self._rate * seconds, 4 * self._callers))

    def _run(self, least_calls: float) -> tuple[int, float]:
        calls_of_each = math.ceil(least_calls / self._callers)
        seconds = self._node.seconds_for(self._name, self._callers, calls_of_each)
        self._rate = calls_of_each * self._callers / seconds
        return calls_of_each * self._callers, seconds


async def main(role: str) -> None:
    is_caller = role not in ("local", "server")
    port = role if is_caller else free_address().rpartition(":")[2]
    node = ErlangNode(role, port)

    async def start_actors(count: int) -> None:
        node.seconds_for("first", 1, count)

    loads: dict[str, Timed] = {"memory": IdleMemory(start_actors, node.process.pid)}
    for name in ("single", "first", "tell", "tell-chain", "spawn"):
        loads[name] = ErlangLoad(node, name, 1)
    for name in ("plain", "suspends", "second", "model"):
        loads[name] = ErlangLoad(node, name, IN_FLIGHT if is_caller else 1)
    await serve(loads, port)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))

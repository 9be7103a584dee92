"""`StatefulSet`: does to processes in network namespaces what Kubernetes does to pods."""

import asyncio
import itertools
import os
import random
import signal
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.namespaces import Host

from .load import APP_PORT

CHECKOUT = Path(__file__).resolve().parents[2]
DNS_NAME = "shop-nodes.test"
NODE_PORT, PROBE_PORT = 7400, 7480
WAIT_LIMIT = 120.0


@dataclass(frozen=True)
class Pace:
    """Calls a second, half by HTTP and half by members, and durations in seconds."""

    rate: float
    dns_lag: float
    pre_stop: float
    min_ready: float
    blocked: float


@dataclass
class Pod:
    """One run of a replica, with ringcast from the folder `code`."""

    host: Host
    code: Path
    process: asyncio.subprocess.Process
    requests: set[asyncio.Task[str]] = field(default_factory=set[asyncio.Task[str]])


async def get(pod: Pod, port: int, path: str) -> str:
    """Return the body of the response, or raise `OSError` unless its status is 200."""
    async with asyncio.timeout(5):
        reader, writer = await asyncio.open_connection(pod.host.address, port)
    try:
        writer.write(f"GET {path} HTTP/1.1\r\nHost: {pod.host.address}\r\nConnection: close\r\n\r\n".encode())
        head, _, body = (await asyncio.wait_for(reader.read(), 40)).decode().partition("\r\n\r\n")
    finally:
        writer.close()
    if not head.startswith("HTTP/1.1 200"):
        raise OSError(f"GET {path} on {pod.host.address}: {head[:12]} {body}")
    return body


class StatefulSet:
    """Replicas that keep their data folder, and get a new address at each start. The old address falls silent."""

    def __init__(self, namespaces: Sequence[str], folder: Path, pace: Pace) -> None:
        self.replicas = range(len(namespaces))
        self.pods: dict[int, Pod] = {}
        self._endpoints: list[Pod] = []
        self._namespaces = namespaces
        self._folder = folder
        self._pace = pace
        self._addresses = (f"10.77.0.{number}" for number in itertools.count(10))
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("RINGCAST_")} | {
            "RINGCAST_LISTEN": f"0.0.0.0:{NODE_PORT}",
            "RINGCAST_HTTP": f"0.0.0.0:{PROBE_PORT}",
            "RINGCAST_DISCOVERY": f"dns:{DNS_NAME}:{NODE_PORT}",
            "RINGCAST_EXPECT": str(len(namespaces)),
            "RINGCAST_SECRET_FILE": str(folder / "secret"),
            "RINGCAST_STORE": f"sqlite:///{folder}/store.sqlite",
            "RESOLV_MULTI": "on",
        }

    async def start(self, replica: int, code: Path) -> None:
        """Start a pod, and add it to the Service once it is ready."""
        host = Host(self._namespaces[replica], next(self._addresses))
        await self._run("ip", "-n", host.namespace, "address", "flush", "dev", "eth0")
        await self._run("ip", "-n", host.namespace, "address", "add", f"{host.address}/24", "dev", "eth0")
        environment = self._environment | {
            "RINGCAST_ADVERTISE": host.address,
            "RINGCAST_DATA_DIR": str(self._folder / f"data-{replica}"),
        }
        journal, rate = self._folder / f"{host.address}.calls", self._pace.rate / 2 / len(self.replicas)
        command = host.command(sys.executable, "-m", "tests.upgrade.service", str(journal), str(rate))
        with journal.with_suffix(".log").open("w") as log:
            process = await asyncio.create_subprocess_exec(*command, cwd=code, env=environment, stdout=log, stderr=log)
        pod = self.pods[replica] = Pod(host, code, process)
        self._update_dns()
        await asyncio.wait_for(self._wait_until_ready(pod), WAIT_LIMIT)
        self._endpoints.append(pod)

    async def start_all(self, code: Path) -> None:
        await asyncio.gather(*(self.start(replica, code) for replica in self.replicas))

    async def stop(self, replica: int) -> None:
        """Take a pod out of the Service, wait as `preStop` does, and send SIGTERM."""
        pod = self.pods[replica]
        self._endpoints.remove(pod)
        await asyncio.sleep(self._pace.pre_stop)
        if pod.requests:  # on a busy machine, uvicorn may not have read them yet, and would close their connections
            await asyncio.wait(pod.requests)
        pod.process.terminate()
        code = await asyncio.wait_for(pod.process.wait(), 60)
        if code not in (0, -signal.SIGTERM):  # uvicorn raises the signal again after a clean shutdown
            raise RuntimeError(f"the pod on {pod.host.address} exited with {code}")
        del self.pods[replica]
        self._update_dns()

    async def kill_all(self) -> None:
        running = [pod.process for pod in self.pods.values() if pod.process.returncode is None]
        self._endpoints.clear()
        self.pods.clear()
        for process in running:
            process.kill()
        await asyncio.gather(*(process.wait() for process in running))

    async def increment(self, key: int) -> int:
        """Call a counter through the Service."""
        if not self._endpoints:
            raise ConnectionRefusedError("the Service has no ready pod")
        pod = random.choice(self._endpoints)
        request = asyncio.create_task(get(pod, APP_PORT, f"/add/{key}"))
        pod.requests.add(request)
        request.add_done_callback(pod.requests.discard)
        return int(await request)

    async def status(self) -> str:
        """Return the output of ``ringcast status --json``, which must succeed."""
        node = f"--node={self.pods[0].host.address}:{NODE_PORT}"
        return await self._run(sys.executable, "-m", "ringcast", "status", "--json", "--timeout=20", node)

    async def _wait_until_ready(self, pod: Pod) -> None:
        while pod.process.returncode is None:
            try:
                package = await get(pod, APP_PORT, "/ready")
                await get(pod, PROBE_PORT, "/readyz")
            except OSError:
                await asyncio.sleep(0.1)
                continue
            if Path(package).parents[1] != pod.code:
                raise RuntimeError(f"the pod runs {package} instead of {pod.code}")
            return
        raise RuntimeError(f"the pod on {pod.host.address} exited with {pod.process.returncode} before it was ready")

    def _update_dns(self) -> None:
        records = "".join(f"{pod.host.address} {DNS_NAME}\n" for pod in self.pods.values())
        asyncio.get_running_loop().call_later(self._pace.dns_lag, (self._folder / "hosts").write_text, records)

    async def _run(self, *command: str) -> str:
        done = await asyncio.to_thread(subprocess.run, command, env=self._environment, capture_output=True, text=True)
        if done.returncode:
            raise RuntimeError(f"{' '.join(command)}: {done.stdout}{done.stderr}")
        return done.stdout

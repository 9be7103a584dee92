"""The steps of the upgrade test, and their verdict. Runs in a namespace on the pods' network."""

import asyncio
import json
import os
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from .load import APP_PORT, KEYS, Call, audit, calling, read_journals, timed
from .pods import CHECKOUT, PROBE_PORT, WAIT_LIMIT, Pace, StatefulSet, get

PACES = {
    "full": Pace(rate=200, dns_lag=5, pre_stop=5, min_ready=5, blocked=30),
    "short": Pace(rate=40, dns_lag=0.2, pre_stop=0.5, min_ready=0.2, blocked=2),
}
UPGRADE, BLOCKED, KILLED, ROLLBACK = "upgrade", "blocked loop", "all killed", "rollback"


class Scenario:
    def __init__(self, namespaces: Sequence[str], folder: Path, pace: Pace) -> None:
        self._cluster = StatefulSet(namespaces, folder, pace)
        self._folder = folder
        self._pace = pace
        self._phases: dict[str, tuple[float, float]] = {}
        self._calls: list[Call] = []

    async def run(self) -> None:
        cluster, release = self._cluster, self._folder / "release"
        try:
            await cluster.start_all(release)
            async with calling(cluster.increment, self._pace.rate / 2, self._folder / "http.calls"):
                await self._wait_until_serving()
                with self._phase(UPGRADE):
                    await self._roll(CHECKOUT)
                await get(cluster.pods[0], APP_PORT, "/item")  # data of this checkout, for the way back
                with self._phase(BLOCKED):
                    await self._block_one()
                with self._phase(KILLED):
                    await cluster.kill_all()
                    await cluster.start_all(CHECKOUT)
                    await self._wait_until_serving()
                with self._phase(ROLLBACK):
                    await self._roll(release)
            with self._phase("end"):
                await self._wait_until_serving()  # a last increment reveals a lost last write
                await cluster.kill_all()
        finally:
            await cluster.kill_all()

    def report(self) -> list[str]:
        """Print the measurements, and return what went wrong. Times count only at the full pace."""
        calls = self._calls + read_journals(self._folder.glob("*.calls"))
        problems = audit(calls, [self._phases[name] for name in (BLOCKED, KILLED, "end")])
        is_timed = self._pace is PACES["full"]
        for name in (UPGRADE, ROLLBACK):
            start, end = self._phases[name]
            during = [call for call in calls if start <= call.began <= end]
            failed = [f"{name}: {call.outcome}" for call in during if isinstance(call.outcome, str)]
            longest = max(call.ended - call.began for call in during)
            print(f"{name}: {len(during):,} calls, {len(failed)} failed, longest {longest:.2f} s (goal: 1 s)")
            problems += failed
            if longest > 1 and is_timed:
                problems.append(f"{name}: a call took too long; the load average is {os.getloadavg()[1]:.1f}")
        start, end = self._phases[KILLED]
        print(f"{BLOCKED}: passed its liveness probe and stayed a member for {self._pace.blocked} s")
        print(f"{KILLED}: serving again after {end - start:.1f} s (goal: 60 s)")
        if end - start > 60 and is_timed:
            problems.append(f"{KILLED}: the cluster came back too late")
        return problems

    @contextmanager
    def _phase(self, name: str) -> Iterator[None]:
        began = time.monotonic()
        yield
        self._phases[name] = began, time.monotonic()

    async def _roll(self, code: Path) -> None:
        for replica in reversed(self._cluster.replicas):
            await self._cluster.stop(replica)
            await self._cluster.start(replica, code)
            await asyncio.sleep(self._pace.min_ready)
            if replica == 1:  # both versions run
                await self._check_status()

    async def _block_one(self) -> None:
        pod = self._cluster.pods[0]
        member = await get(pod, APP_PORT, "/incarnation")
        await get(pod, APP_PORT, f"/block/{self._pace.blocked}")
        until = time.monotonic() + self._pace.blocked
        while time.monotonic() < until:
            await asyncio.wait_for(get(pod, PROBE_PORT, "/livez"), 5)  # `timeoutSeconds` in kubernetes.yaml
            await asyncio.sleep(0.5)
        await self._wait_until_serving()
        if await get(pod, APP_PORT, "/incarnation") != member:
            raise RuntimeError("the pod lost its membership while its loop was blocked")

    async def _check_status(self) -> None:
        nodes = json.loads(await self._cluster.status())["nodes"]
        if len(nodes) != len(self._cluster.replicas):
            raise RuntimeError(f"the cluster has {len(nodes)} members")

    async def _wait_until_serving(self) -> None:
        """Wait until every counter answers."""
        async with asyncio.timeout(WAIT_LIMIT):
            while True:
                calls = await asyncio.gather(*(timed(self._cluster.increment, key) for key in range(KEYS)))
                self._calls += calls
                if all(isinstance(call.outcome, int) for call in calls):
                    return
                await asyncio.sleep(0.5)


if __name__ == "__main__":
    scenario = Scenario(sys.argv[3:], Path(sys.argv[2]), PACES[sys.argv[1]])
    asyncio.run(scenario.run())
    found = scenario.report()
    print("\n".join(found[:20]) or "no write was lost or repeated")
    sys.exit(bool(found))

"""Replicas under a CPU limit: what docs/operations/production.md promises.

The replicas are those of `service`. The database, and this process as their load balancer, have no limit.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial

from benchmarks.servers import NoServer

from .figures import Figure, none_of, within
from .network import why_not
from .quota import Quota, cpu_quota
from .service import Replica, Service, service

__all__ = ["busy_threads", "many_starved", "scale_out"]

REPLICA_CORES, SHARED_CORES = 0.25, 0.6
ROUTE_SECONDS = 0.2
"""The processor time of one request. So a replica can serve 1.25 requests a second."""
REQUEST_RATE = 3.0
"""Requests a second: too many for two replicas, and not for three."""
REQUESTS_MAX = 6
"""The open requests of one replica, at which the load balancer refuses further ones."""
LINKED_WITHIN = 30.0
SLOW_CALLS = {"REPLICA_PAUSE": "2"}
"""Makes the replicas' own calls rare enough to leave most of a small quota to other work."""


async def _start(made: Service, quota: Quota, count: int = 1, changes: Mapping[str, str] = {}) -> list[Replica]:
    """Start replicas under a quota. It also covers their imports, as in a container."""
    started: list[Replica] = []
    for _ in range(count):
        [replica] = await made.start(1, {**SLOW_CALLS, **changes})
        quota.add(replica.pid)
        started.append(replica)
    return started


def _safety(made: Service) -> Figure:
    history = made.history
    what = "  double activations, fallen epochs, lost saves"
    return none_of(what, history.violations(), f" in {len(history.turns)} turns")


async def _where_possible(what: str, run: Callable[[], Awaitable[list[Figure]]]) -> list[Figure]:
    """Run a case, or say why this machine cannot."""
    reason = why_not()
    if reason is None:
        try:
            return await run()
        except NoServer as error:
            reason = str(error)
        except TimeoutError as error:  # the further cases still run
            return [Figure(what, f"not finished: {error}"[:500], "finishes", False)]
    return [Figure(what, reason, "docs/operations/production.md")]


# ---- a third replica beside two that are overloaded -------------------------------------------------


@dataclass(frozen=True, slots=True)
class Request:
    """A request that the load balancer got. `replica` is None if it was refused."""

    number: int
    at: float
    replica: Replica | None

    @property
    def is_open(self) -> bool:
        return self.replica is not None and self.number not in self.replica.responses

    @property
    def has_failed(self) -> bool:
        return self.replica is None or self.is_open or bool(self.replica.responses[self.number])


class LoadBalancer:
    """Gives requests, at a steady rate, to the ready replica that has the fewest open ones."""

    def __init__(self, replicas: Sequence[Replica]) -> None:
        """Balance over a list of replicas, which may grow."""
        self.requests: list[Request] = []
        self._replicas = replicas

    async def run(self) -> None:
        """Send requests until this task is cancelled."""
        began = time.monotonic()
        for number in itertools.count():
            await asyncio.sleep(began + number / REQUEST_RATE - time.monotonic())
            ready = [one for one in self._replicas if one.members and self._open_at(one) < REQUESTS_MAX]
            replica = min(ready, key=self._open_at, default=None)
            if replica is not None:
                replica.request(number, ROUTE_SECONDS)
            self.requests.append(Request(number, time.monotonic(), replica))

    def failure_rate(self, since: float, until: float) -> float:
        """Return the fraction of a period's requests that were refused, raised an error or got no response."""
        failed = [one.has_failed for one in self.requests if since <= one.at < until]
        return sum(failed) / len(failed)

    def _open_at(self, replica: Replica) -> int:
        return sum(one.is_open for one in self.requests if one.replica is replica)


async def _scale_out(seconds: float) -> list[Figure]:
    async with AsyncExitStack() as stack:
        quotas = [await stack.enter_async_context(cpu_quota(REPLICA_CORES)) for _ in range(3)]
        made = await stack.enter_async_context(service(3))
        for quota in quotas[:2]:
            await _start(made, quota)
        await made.settled(made.replicas)
        balancer = LoadBalancer(made.replicas)
        load = asyncio.create_task(balancer.run())
        stack.callback(load.cancel)

        await asyncio.sleep(seconds / 2)  # until the replicas have as many open requests as they take
        overloaded_at = time.monotonic()
        await asyncio.sleep(seconds)
        [third] = await _start(made, quotas[2])
        await made.until(lambda: third.links == 2, "the third replica has no link to each of the others")
        linked_at = time.monotonic()
        await asyncio.sleep(seconds / 2)  # until the open requests have been worked off
        relieved_at = time.monotonic()
        await asyncio.sleep(seconds)
        load.cancel()
        await made.until(lambda: not any(one.is_open for one in balancer.requests), "requests get no response")

    before = balancer.failure_rate(overloaded_at, third.began)
    meanwhile = balancer.failure_rate(third.began, relieved_at)
    after = balancer.failure_rate(relieved_at, math.inf)
    what = f"two overloaded replicas on {REPLICA_CORES} of a core each ({quotas[0].how}): a third is linked after"
    rates = f"{before:.0%}, {meanwhile:.0%}, {after:.0%}"
    return [
        within(what, linked_at - third.began, LINKED_WITHIN),
        Figure("  failed requests before, during and after that", rates, "fewer after than before", after < before),
        Figure("  failed calls of actors", f"{len(made.history.failures())} of {len(made.history.calls)}"),
        _safety(made),
    ]


async def scale_out(seconds: int) -> AsyncGenerator[Figure]:
    """Add a third replica to two overloaded ones. Each failure rate is measured for so many seconds."""
    for figure in await _where_possible("scaling out under a CPU limit", partial(_scale_out, seconds)):
        yield figure


# ---- many nodes that share a small quota ------------------------------------------------------------


async def _many_starved(count: int, split_brain: str, profile: str) -> list[Figure]:
    changes = {
        "RINGCAST_SPLIT_BRAIN": split_brain,
        "RINGCAST_CONFIG": f"profile={profile}",
        "REPLICA_PAUSE": "5",
        "REPLICA_WATCH_INTERVAL": "1",
    }
    async with cpu_quota(SHARED_CORES) as quota, service(2 * count) as made:
        made.wait_limit *= 2  # the imports alone take half of the usual time
        old = await _start(made, quota, count, changes)
        await made.settled(old)
        formed_at = time.monotonic()
        for replica in old:
            await _start(made, quota, 1, changes)
            await made.until(lambda: made.replicas[-1].members > 0, "a new replica does not become ready")
            await replica.stop()
        await made.settled(made.replicas[count:])
        deployed_at = time.monotonic()

    what = f"{count} nodes share {SHARED_CORES} of a core ({quota.how}), {split_brain}, {profile}: one cluster after"
    calls = [call for call in made.history.calls if call.replied >= formed_at]
    return [
        Figure(what, f"{formed_at - made.replicas[0].began:.0f} s", "they form one", True),
        none_of("  failed calls in a rolling deployment", made.history.failures(formed_at), f" of {len(calls)}"),
        Figure("  the deployment takes", f"{deployed_at - formed_at:.0f} s"),
        _safety(made),
    ]


async def many_starved(count: int) -> AsyncGenerator[Figure]:
    """Start so many nodes together under one quota, and then replace each once its successor is ready.

    They have the profile that the manual advises for this. With the default one, renewing their leases can alone take
    two thirds of the quota.
    """
    for settings in (("store", "wan"), ("majority", "wan")):
        what = f"{count} nodes under one CPU limit, {', '.join(settings)}"
        for figure in await _where_possible(what, partial(_many_starved, count, *settings)):
            yield figure


# ---- threads that compute ---------------------------------------------------------------------------


async def _with_threads(threads: int, profile: str, seconds: float, *, keeps_actors: bool) -> list[Figure]:
    """The junior one of two replicas has threads that compute without a pause.

    Its membership thread makes some twenty system calls for a renewal, and waits for the GIL after each. With four
    threads, the slowest renewals take almost the 5 s after which the other replica takes over, so chance decides.
    """
    changes = {"RINGCAST_CONFIG": f"profile={profile}", "REPLICA_THREADS": str(threads)}
    async with cpu_quota(REPLICA_CORES) as quota, service(2) as made:
        await made.running(1, changes={**SLOW_CALLS, **changes})
        [busy] = await _start(made, quota, 1, changes)
        await made.settled(made.replicas)
        began = time.monotonic()
        busy.strain("threads", seconds)
        await asyncio.sleep(seconds)
        await made.until(lambda: "strained" in busy.said, "the threads go on")
        await made.settled(made.replicas)

    what = f"{threads} threads compute on {REPLICA_CORES} of a core ({quota.how}), profile={profile}: restarted actors"
    restarted = made.history.restarted(began)
    return [
        none_of(what, restarted) if keeps_actors else Figure(what, str(len(restarted))),
        Figure("  failed calls", f"{len(made.history.failures())} of {len(made.history.calls)}"),
        _safety(made),
    ]


async def busy_threads(seconds: int) -> AsyncGenerator[Figure]:
    """Try the two remedies that the manual advises: fewer threads, and longer leases."""
    for threads, profile, keeps_actors in ((2, "lan", True), (4, "lan", False), (40, "wan", True)):
        run = partial(_with_threads, threads, profile, seconds, keeps_actors=keeps_actors)
        for figure in await _where_possible("busy threads", run):
            yield figure

"""Replicas and a database: what docs/operations/production.md promises with ``split_brain="store"``.

Each case has a service of its own, whose replicas all call all keys throughout, also while they are cut off.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from benchmarks.servers import NoServer
from ringcast import NodeConfig

from .figures import Figure, none_of, within
from .network import cut_off, heal, silent, why_not, with_gateway, with_ipv6
from .service import Replica, Service, service

__all__ = ["CASES", "Case", "replicas", "tried"]

TAKEOVER, RETURN = 10.0, 3.0
"""Seconds within which all keys are served after a loss of replicas, and after the store's return."""

PAUSE = 3.0
"""Seconds for which a survivor's actors may pause."""

WINDOW = NodeConfig().ping_after
"""Seconds after a loss in which a new call can still be written to the lost replica."""


def _no_failure(what: str, made: Service) -> Figure:
    return none_of(f"{what}: failed calls", made.history.failures(), f" of {len(made.history.calls)}")


async def vanish(lost: int, count: int, made: Service, _: float) -> list[Figure]:
    """The most senior replicas reach only each other, and go on running. Later they come back."""
    gone = await made.running(lost)
    rest = await made.running(count - lost, gone)
    for one in gone:
        cut_off(one.host, [made.database.host, *(other.host for other in rest)])
    took = await made.served(time.monotonic(), rest)
    for one in gone:
        heal(one.host)
    await made.settled([*gone, *rest])
    return [within(f"{lost} of {count} replicas vanish: served again after", took, TAKEOVER)]


async def spare(workers: int, made: Service, _: float) -> list[Figure]:
    """The senior one of two replicas loses its power. With four workers it has most of the voters."""
    gone = await made.running(1, workers=workers)
    rest = await made.running(1, gone, workers=workers)
    await asyncio.sleep(2)
    silent(gone[0].host)
    began, history, pids = time.monotonic(), made.history, [one.pid for one in rest]
    await asyncio.gather(*(one.kill() for one in gone))
    own = history.hosted_by(pids, began)
    await made.settled(rest)
    pause = history.longest_pause(own, began, time.monotonic())
    failed = [call for call in history.calls if call.pid in pids and call.error and call.replied >= began]
    wrong = [f"{call.key}: {call.error}" for call in failed if call.key in own or call.sent >= began + WINDOW]
    return [
        within(f"one of two replicas of {workers} vanishes: the survivor's {len(own)} actors pause for", pause, PAUSE),
        within("  all keys are served after", history.served_after(began, pids), TAKEOVER),
        none_of("  its plain actors that lost their memory", [key for key in history.restarted(began) if key in own]),
        none_of(f"  failed calls to its actors, or begun {WINDOW * 1000:.0f} ms later", wrong),
        Figure("  failed calls that were under way at the loss", f"{len(failed) - len(wrong)}"),
    ]


async def pause_store(made: Service, _: float) -> list[Figure]:
    """The store's packets are dropped for 8 s, and later for 20 s."""
    running, figures = await made.running(2), list[Figure]()
    for seconds in (8, 20):
        began = time.monotonic()
        silent(made.database.host)
        await asyncio.sleep(seconds)
        heal(made.database.host)
        await made.served(time.monotonic() + 1, running)
        failed = [one for one in made.history.failures(began) if "has not said for" not in one]
        figures.append(none_of(f"the store pauses for {seconds} s: failed calls, but for saves in doubt", failed))
    return figures


async def small_plan(made: Service, _: float, *, is_redis: bool) -> list[Figure]:
    """Three replicas of four workers have few connections, and each is replaced once its successor is ready."""
    database = made.database
    changes = {"REPLICA_PAUSE": "2", "REPLICA_WATCH_INTERVAL": "0.5"}  # so many processes fill two cores
    if is_redis:
        await database.use_redis(30)
    else:
        await database.limit_connections(40)
    changes["RINGCAST_STORE"] = database.address + f"?max_connections={1 if is_redis else 2}"  # for 16 nodes at a time
    workers, running = 4, list[Replica]()
    for number in range(6):
        running += await made.running(1, running, changes, workers=workers)
        if number >= 3:
            await asyncio.gather(*(running.pop(0).stop() for _ in range(workers)))
    await made.settled(running)
    plan = "Redis with 30 clients" if is_redis else "PostgreSQL with 40 connections"
    return [_no_failure(f"a rolling release of 3 replicas of {workers} on {plan}", made)]


async def networks(made: Service, _: float, *, is_ipv6: bool) -> list[Figure]:
    """The default route leads to no other replica, as on Fly.io; in Docker Swarm, all have one address there."""
    for number, host in enumerate(made.free):
        with_gateway(host, f"172.19.{number}.2" if is_ipv6 else "172.18.0.3")
        if is_ipv6:
            with_ipv6(host)
            cut_off(host, made.free)
    running = await made.running(1)
    began = time.monotonic()
    running += await made.running(1, running)
    took = time.monotonic() - began
    running += await made.running(1, running, workers=2)
    what = "a private network of IPv6 only" if is_ipv6 else "several interfaces"
    return [_no_failure(what, made), Figure("  the second replica serves after its start", f"{took:.1f} s")]


async def replace(made: Service, _: float) -> list[Figure]:
    """All replicas are killed, and their addresses answer no more."""
    old = await made.running(2)
    for one in old:
        silent(one.host)
    await asyncio.gather(*(one.kill() for one in old))
    new = await made.start(2)
    took = await made.served(new[0].began, new)
    return [within("all are killed: new ones at other addresses serve after", took, TAKEOVER)]


async def roll(made: Service, _: float) -> list[Figure]:
    """Each of two replicas is stopped once its successor is ready."""
    running = await made.running(2)
    for _ in range(2):
        running += await made.running(1, running)
        await running.pop(0).stop()
    await made.settled(running)
    return [_no_failure("a rolling release", made)]


async def blue_green(made: Service, _: float, *, has_route: bool) -> list[Figure]:
    """Two new replicas start beside two old ones, which then stop at once."""
    blue = await made.running(2)
    if has_route:
        green = await made.running(2, blue)
    else:
        for one in blue:
            cut_off(one.host, made.free)
        green = await made.start(2)
        await made.until(lambda: all("started" in one.said for one in green), "the new replicas do not stand by")
    await asyncio.gather(*(one.stop() for one in blue))
    took = await made.served(time.monotonic(), green)
    await made.settled(green)
    figures = [_no_failure("blue/green" if has_route else "blue/green without a route", made)]
    return figures if has_route else [*figures, Figure("  green serves after blue's exit", f"{took:.1f} s")]


async def scale(made: Service, _: float) -> list[Figure]:
    """The service has 1, 6, 0 and 1 replicas."""
    running = await made.running(1)
    running += await made.running(5, running)
    await asyncio.gather(*(one.stop() for one in running))
    last = await made.start(1)
    took = await made.served(last[0].began, last)
    return [_no_failure("scaling 1, 6, 0, 1", made), Figure("  the last serves after its start", f"{took:.1f} s")]


async def outage(made: Service, seconds: float, *, is_silent: bool) -> list[Figure]:
    """The store's packets are dropped, or its server is stopped."""
    running, database, began = await made.running(2), made.database, time.monotonic()
    if is_silent:
        silent(database.host)
        await asyncio.sleep(seconds)
        heal(database.host)
    else:
        await database.stop()
        await asyncio.sleep(seconds)
        await database.start()
    took = await made.served(time.monotonic(), running)
    what = f"the store is {'silent' if is_silent else 'stopped'} for {seconds:.0f} s: served after its return"
    return [within(what, took, RETURN), none_of("  plain actors that lost their memory", made.history.restarted(began))]


async def strain(how: str, made: Service, seconds: float) -> list[Figure]:
    """The senior one of two replicas is strained for half as long as an outage lasts."""
    running = await made.running(1)
    running += await made.running(1, running)
    strained, generation, began = running[0], running[0].generation, time.monotonic()
    strained.strain(how, seconds / 2)
    await asyncio.sleep(seconds / 2)
    await made.until(lambda: "strained" in strained.said, "the strain goes on")
    await made.settled(running)
    taken = [one.host.address for one in running if one.takeovers or one.generation != generation]
    what = "a node is overloaded" if how == "overload" else "a node's loop is blocked"
    return [
        none_of(f"{what} for {seconds / 2:.0f} s: takeovers", taken),
        none_of("  plain actors that lost their memory", made.history.restarted(began)),
    ]


async def fail_over(made: Service, _: float) -> list[Figure]:
    """The primary vanishes, and its synchronous standby is promoted."""
    running, began = await made.running(2), time.monotonic()
    await made.database.fail_over()
    took = await made.served(time.monotonic(), running)
    return [
        Figure("failover to a synchronous standby: served after the promotion", f"{took:.1f} s"),
        none_of("  plain actors that lost their memory", made.history.restarted(began)),
    ]


@dataclass(frozen=True, slots=True)
class Case:
    """A case of the scenario.

    Attributes:
        run: Runs it on a service, given the seconds that an outage lasts.
        hosts: The number of replicas that it starts.
        has_standby: Whether the database needs a standby.
    """

    run: Callable[[Service, float], Awaitable[list[Figure]]]
    hosts: int
    has_standby: bool = False


CASES = {
    "one of two": Case(partial(vanish, 1, 2), 2),
    "three of five": Case(partial(vanish, 3, 5), 5),
    "all but one": Case(partial(vanish, 3, 4), 4),
    "spare": Case(partial(spare, 1), 2),
    "spare with workers": Case(partial(spare, 4), 2),
    "paused store": Case(pause_store, 2),
    "few connections": Case(partial(small_plan, is_redis=False), 6),
    "few clients": Case(partial(small_plan, is_redis=True), 6),
    "IPv6": Case(partial(networks, is_ipv6=True), 3),
    "interfaces": Case(partial(networks, is_ipv6=False), 3),
    "all killed": Case(replace, 4),
    "rolling release": Case(roll, 4),
    "blue/green": Case(partial(blue_green, has_route=True), 4),
    "blue/green without a route": Case(partial(blue_green, has_route=False), 4),
    "scaling": Case(scale, 7),
    "silent store": Case(partial(outage, is_silent=True), 2),
    "stopped store": Case(partial(outage, is_silent=False), 2),
    "overload": Case(partial(strain, "overload"), 2),
    "blocked loop": Case(partial(strain, "block"), 2),
    "failover": Case(fail_over, 2, has_standby=True),
}


async def tried(case: Case, seconds: float) -> list[Figure]:
    """Run a case. The last figure says whether a key has acted twice, an epoch has fallen or a save was lost.

    Raises:
        NoServer: If PostgreSQL is not installed.
    """
    async with service(case.hosts, has_standby=case.has_standby) as made:
        figures = await case.run(made, seconds)
    what, history = "  double activations, fallen epochs, lost saves", made.history
    return [*figures, none_of(what, history.violations(), f" in {len(history.turns)} turns")]


async def replicas(seconds: int) -> AsyncGenerator[Figure]:
    """Run all cases, with outages of the given length."""
    reason = why_not()
    try:
        for case in CASES.values() if reason is None else ():
            for figure in await tried(case, seconds):
                yield figure
    except NoServer as error:
        reason = str(error)
    if reason is not None:
        yield Figure("replicas and a database", reason, "docs/operations/production.md")

"""One run: load and faults, then rest, a survey and the checks, and at last all nodes leave."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import nullcontext
from typing import Any
from unittest import mock

from ringcast import Node, NodeConfig
from ringcast.testing import Cluster, Quality, cluster, run
from tests.borrowing import simulated_lending

from . import bare_lan, checks
from .checks.promises import Violation
from .class_keywords import class_keywords
from .episodes import Episodes
from .faults import STORE_DELAY, Faults, drawn_weight, first_size
from .lasting_faults import lasting_faults
from .probes import even_loads_for_few_hosts, probes
from .record import record
from .switches import BACKLOG, BARE_LAN, EPISODES, LASTING, OVERLOAD, SURGES, is_borrowed
from .workload import (
    accounts,
    actors,
    ballast,
    beacons,
    callouts,
    calls,
    chats,
    checkpoints,
    crews,
    devices,
    echoes,
    ends,
    enqueued,
    episode_actors,
    isolated,
    isolated_actors,
    job_functions,
    jobs,
    lessons,
    long_work,
    oracles,
    pools,
    redeployed,
    rooms,
    runs,
    supervision,
    surges,
    tables,
    tallies,
    traces,
)
from .workload.load import start_load
from .workload.operations import TIMEOUT
from .workload.survey import survey

LOAD = 12.0
"""Virtual seconds of load."""

REST_MAX = 90.0
LIMIT = 600.0
LETTERS = 100_000
"""Dead letters that each process keeps: all of them, for the checks count them."""
HOSTS = [
    module.__name__
    for module in (accounts, actors, ballast, beacons, calls, chats, ends, enqueued, long_work, runs, tables, tallies)
]

Verdict = dict[str, list[str]]
"""The evidence of each kind of violation."""


def play(seed: int, on: frozenset[str], seconds: float = LOAD) -> Verdict:
    """Run one seed with these switches. What happened stays in `record` until the next run."""
    verdict: Verdict = {}

    def note(violations: Iterable[Violation]) -> None:
        for violation in violations:
            verdict.setdefault(violation.kind, []).append(str(violation.evidence))

    async def story() -> None:
        async with cluster(0, config=_config(), hosts=_hosts(), **_options()) as c:
            record.cluster = c
            await _start(c)
            await _load(c, seconds)
            await _rest(c)
            if BACKLOG in on:
                await c.running[0].run(surges.call_after_backlog)
            await survey(c)
            if BACKLOG in on:
                await c.running[0].run(surges.find_overdue_work)
            note(checks.at_rest())

    async def whole_story() -> None:
        try:
            await story()
        finally:
            record.is_over = True

    record.begin(seed, on)
    try:
        with (
            traces.provider(),
            ends.frequent_walks(),
            probes(),
            class_keywords(),
            even_loads_for_few_hosts(),
            simulated_lending() if is_borrowed(on) else nullcontext(),
        ):
            run(whole_story, seed, limit=LIMIT, tls="clients" in on, keeps_log=True)
    except Exception as error:
        if not str(error).startswith("exceptions that nobody caught"):  # the checks list those
            note([Violation(f"story:{type(error).__name__}", error)])
    note(checks.after_leaving())
    if BARE_LAN in on:
        note(bare_lan.play(seed))
    return verdict


def _hosts() -> list[str]:
    hosts = [*HOSTS, checkpoints.__name__] if "checkpoints" in record.on else HOSTS
    hosts = hosts if record.on.isdisjoint(LASTING) else [*hosts, echoes.__name__]
    hosts = hosts if record.on.isdisjoint(SURGES) else [*hosts, surges.__name__]
    hosts = hosts if record.on.isdisjoint(EPISODES) else [*hosts, episode_actors.__name__]
    hosts = [*hosts, redeployed.__name__] if "redeployed" in record.on else hosts
    hosts = [*hosts, crews.__name__] if "crews" in record.on else hosts
    hosts = [*hosts, isolated.__name__] if "isolate" in record.on else hosts
    hosts = [*hosts, isolated_actors.__name__] if "isolated_actors" in record.on else hosts
    hosts = [*hosts, job_functions.__name__] if record.on & {"functions", "fleet", "job_backlogs"} else hosts
    hosts = [*hosts, callouts.__name__] if "own_node" in record.on else hosts
    hosts = [*hosts, devices.__name__] if "devices" in record.on else hosts
    hosts = [*hosts, pools.__name__] if "pools" in record.on else hosts
    hosts = [*hosts, lessons.__name__] if "pool_tells" in record.on else hosts
    hosts = [*hosts, oracles.__name__] if "background_keys" in record.on else hosts
    hosts = [*hosts, rooms.__name__] if "follow" in record.on else hosts
    return [*hosts, jobs.__name__] if "jobs" in record.on else hosts


def _options() -> dict[str, Any]:
    store: dict[str, Any] = {"store": None} if is_borrowed(record.on) else {}
    return store | {
        "provide": {actors.Tool: actors.open_tool} if "provided" in record.on else {},
        "devices": devices.SIZES if "devices" in record.on else {},
        "data_dir": "/data" if "folders" in record.on else None,
        "split_brain": "store" if "arbiter" in record.on else "majority",
        "carry": [actors.call_id] if "carry" in record.on else [],
        "middleware": [actors.count_runs] if "middleware" in record.on else [],
    }


async def _start(c: Cluster) -> None:
    for number in range(first_size() - 1):
        store: dict[str, Any] = {"store": c.sim.store} if number == 0 and is_borrowed(record.on) else {}
        await c.add(**store, config=_config(weight=drawn_weight(c)))
    await c.add(provide={}, config=_config(weight=drawn_weight(c)))
    if "callers" in record.on:
        record.callers.append(await c.add(hosts=[], config=_config(task_slots=0)))
    await c.settled()


def _config(**options: Any) -> NodeConfig:
    few = 65_536
    limits = {
        "link_in_flight_bytes": few,
        "client_in_flight_bytes": few,
        "in_flight_bytes": record.random("limits").choice([few, 1 << 20]),
    }
    options |= limits if "limits" in record.on else {}
    options |= {"job_workers": 1} if record.on & {"fleet", "job_backlogs"} else {}
    options["tracing"] = "tracing" in record.on
    options["even_loads"] = "even_loads" in record.on
    options["pace_tells"] = "pace_tells" in record.on
    return NodeConfig(ask_timeout=TIMEOUT, dead_letters=LETTERS, root=actors.TIRELESS, **options)


async def _load(c: Cluster, seconds: float) -> None:
    calls.choose_targets()
    await c.degrade_store(delay=STORE_DELAY)
    if "latency" in record.on:
        delay = record.random("latency").choice([0.001, 0.005, 0.02])
        c.sim.network.quality = Quality(delay, delay / 10)
    for node in c.nodes if "trees" in record.on else ():
        await node.run(supervision.find_tree)
    await c.node(0).run(_wake_targets)
    if "kept" in record.on:
        await c.node(0).run(beacons.light)
    if "ballast" in record.on:
        await c.node(0).run(ballast.load)
    if BACKLOG in record.on:
        await c.node(0).run(surges.store_backlog)
    record.began = c.now
    for node in c.nodes:
        await node.run(start_load)
    if "clients" in record.on:
        with mock.patch("ringcast.runtime.clients.client.DEAD_LETTERS_KEPT", LETTERS):  # a client has no such option
            client = await c.client(ask_timeout=TIMEOUT, carry=_options()["carry"])
        if "trees" in record.on:
            await client.run(supervision.ask_for_tree)
        await client.run(start_load)
    if OVERLOAD in record.on:
        await c.node(0).run(surges.tell_many)
    faults = Faults(c, seconds, _config())
    await faults.run()
    await lasting_faults(c)
    if OVERLOAD in record.on:
        await surges.burst(c)
    await Episodes(c, faults, _config()).run()
    record.is_loading = False


async def _wake_targets(node: Node) -> None:
    for target in record.targets:
        ref = calls.ref_of(node, target)
        await ref.ping()
        if "reminders" in record.on and target.is_durable and target.key == 0:
            await ref.wind_up()
            record.ticks[target] = record.now


async def _rest(c: Cluster) -> None:
    """Wait until every call has timed out, the backlog is worked off, and the last reminder is due."""
    await jobs.wait_for_jobs()
    await job_functions.wait_for_jobs()
    has_due_rows = {"reminders", "durable"} <= record.on or bool(
        {BACKLOG, "transfers", "enqueue", "tables", "kept", "runs", "ends"} & record.on
    )
    end, quiet = c.now + REST_MAX, 11.0 if has_due_rows else 5.0

    def is_busy() -> bool:
        is_waiting = any(count and process not in record.gone for (process, _), count in record.unfinished.items())
        return is_waiting or c.now < record.last_work + quiet

    record.worked()
    while is_busy() and c.now < end:  # noqa: ASYNC110
        await asyncio.sleep(1)
    await redeployed.repair_and_wait(c)
    await c.settled()

"""The tables whose systems run in separate processes, and take turns in short rounds."""

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.calls.rows import Work, elapsed
from benchmarks.calls.worker import GROUP
from benchmarks.durable.rows import ROWS
from benchmarks.durable.stage import DurableStage
from benchmarks.harness.comparison import Comparison, comparison_table, duration, markdown, rate, relative_speed

ROUNDS = 5
CALL_ROUNDS = 15
"""Rounds without a database are shorter, so there are more of them."""

ACTOR_PEERS = {"casty": "casty", "xoscar": "xoscar", "Pykka": "pykka", "Dask": "dask", "Erlang/OTP": "erlang"}
CALLS = {
    "Local call": (Work("local", "plain"), duration),
    "First local call to a new actor": (Work("new", "first"), duration),
    "Remote call, one at a time": (Work("remote", "single"), duration),
    "Concurrent remote calls": (Work("remote", "plain"), rate),
    "Remote calls to handlers that await": (Work("remote", "suspends"), rate),
    "Remote calls through a second actor": (Work("remote", "second"), rate),
    "Remote calls with a pydantic model": (Work("remote", "model"), rate),
}

# For each title, ringcast's work, the name of Erlang's load, and the number of messages for which one call stands.
MESSAGES = {
    "Local tell to a busy actor": (Work("local", "tell"), "tell", GROUP),
    "Tell between two idle actors": (Work("local", "tell-chain"), "tell-chain", GROUP),
    "Remote tell": (Work("remote", "tell"), "tell", GROUP),
    "Spawn, call and stop, on a lone node": (Work("local", "spawn"), "spawn", 1),
    "The same for an unnamed `Local()` child": (Work("local", "spawn-local"), "spawn", 1),
}
IDLE_MEMORY = Work("memory", "memory")

SQL_ROUTES = {"`SELECT … FOR UPDATE`": "for-update", "One `UPDATE`": "update"}
ROUTES = {
    "One account": Work("web", "hot"),
    "One account, with `shares_commit`": Work("web", "hot", "shared"),
    "10,000 accounts": Work("web", "many"),
    "10,000 accounts on another node": Work("web", "many", "elsewhere"),
    "One account, database 1 ms away": Work("web-far", "hot"),
    "One account, with `shares_commit`, database 1 ms away": Work("web-far", "hot", "shared"),
    "10,000 accounts, database 1 ms away": Work("web-far", "many"),
}

# For each title, the name of a row of ``python -m benchmarks durable``.
SQL_ROWS = {
    "One key": "hot-plain",
    "One key, against a row's lock": "hot-locked",
    "One key, with `shares_commit`": "hot-shared",
    "10,000 keys": "many-near",
    "First call to a new key": "new",
    "One key, database 1 ms away": "hot-plain-far",
    "One key, against a row's lock, database 1 ms away": "hot-locked-far",
    "One key, with `shares_commit`, database 1 ms away": "hot-shared-far",
    "10,000 keys, database 1 ms away": "many-far",
    "One key, with `shares_commit` and idempotency keys": "idempotent-shared",
    "1,500 actors `send` to one with `shares_commit`": "sent-shared",
    "10,000 keys, from a `Client`": "client",
}
DBOS_ROWS = {
    "One key": "dbos-hot",
    "10,000 keys": "dbos-many",
    "Ten-step workflows, one at a time": "dbos-steps-alone",
    "Concurrent ten-step workflows": "dbos-steps-together",
    "Concurrent ten-step workflows, with `start` and `result`": "dbos-handles-together",
    "Concurrent ten-step workflows that insert a row in each step": "tables-steps",
    "Transactions that each start a workflow": "tables-send",
    "Delay from a commit to the start of its handler": "tables-delay",
}
RESTATE_ROWS = {
    "One key": "restate-hot",
    "10,000 keys": "restate-many",
    "Ten-step workflows, one at a time": "restate-steps-alone",
    "Concurrent ten-step workflows": "restate-steps-together",
}


async def median_times(works: Sequence[Work], rounds: int, is_quick: bool) -> dict[Work, float]:
    """Return the microseconds per call of each workload. Each setting gets new processes."""
    times: dict[Work, float] = {}
    absent: dict[str, str] = {}
    for setting in dict.fromkeys(work.setting for work in works):
        chosen = [work for work in works if work.setting == setting]
        with TemporaryDirectory() as folder:
            async with DurableStage(Path(folder), 0.02 if is_quick else 1) as stage:
                costs = await stage.measure(chosen, 1 if is_quick else rounds, absent)
        if absent:
            raise RuntimeError(f"some systems are unavailable: {absent}")
        times |= {work: elapsed(cost) for work, cost in costs.items()}
    return times


async def actors(is_quick: bool) -> str:
    systems = ["ringcast", *ACTOR_PEERS.values()]
    works = [work._replace(system=system) for work, _ in CALLS.values() for system in systems]
    supported = [work for work in works if (work.setting, work.system) != ("remote", "pykka")]
    times = await median_times(supported, CALL_ROUNDS, is_quick)
    lines: list[list[str]] = []
    for title, (work, show) in CALLS.items():
        ours, *others = (times.get(work._replace(system=system), 0) for system in systems)
        cells = [f"{show(theirs)} ({relative_speed(ours, theirs)})" if theirs else "local only" for theirs in others]
        lines.append([title, show(ours), *cells])
    return markdown(["Workload", "ringcast", *ACTOR_PEERS], lines)


async def messages(is_quick: bool) -> str:
    pairs = {title: (work, Work(work.setting, load, "erlang")) for title, (work, load, _) in MESSAGES.items()}
    works = list(dict.fromkeys(work for pair in pairs.values() for work in pair))
    times = await median_times(works, CALL_ROUNDS, is_quick)
    lines: list[list[str]] = []
    for title, (_, _, count) in MESSAGES.items():
        ours, theirs = (times[work] / count for work in pairs[title])
        lines.append([title, duration(ours), f"{duration(theirs)} ({relative_speed(ours, theirs)})"])

    sizes = await median_times([IDLE_MEMORY, IDLE_MEMORY._replace(system="erlang")], 1, is_quick)
    ours, theirs = sizes.values()
    cells = [f"{ours:,.0f} bytes", f"{theirs:,.0f} bytes ({relative_speed(ours, theirs)})"]
    lines.append(["Memory of an idle keyed actor", *cells])
    return markdown(["Workload", "ringcast", "Erlang/OTP"], lines)


async def web(is_quick: bool) -> str:
    with_sql = [work._replace(system=system) for work in ROUTES.values() for system in SQL_ROUTES.values()]
    times = await median_times([*ROUTES.values(), *with_sql], ROUNDS, is_quick)
    lines: list[list[str]] = []
    for title, work in ROUTES.items():
        ours = times[work]
        others = [times[work._replace(system=system)] for system in SQL_ROUTES.values()]
        lines.append([title, rate(ours), *(f"{rate(theirs)} ({relative_speed(ours, theirs)})" for theirs in others)])
    return markdown(["Workload", "ringcast", *SQL_ROUTES], lines)


async def sql(is_quick: bool) -> str:
    return await _durable_table(SQL_ROWS, is_quick)


async def dbos(is_quick: bool) -> str:
    return await _durable_table(DBOS_ROWS, is_quick)


async def restate(is_quick: bool) -> str:
    return await _durable_table(RESTATE_ROWS, is_quick)


async def _durable_table(names: Mapping[str, str], is_quick: bool) -> str:
    rows = {row.name: row for row in ROWS.values()}
    comparisons: list[Comparison] = []
    for title, name in names.items():
        print(f"  {title}", file=sys.stderr)
        row = rows[name]
        times = await median_times(row.works, ROUNDS, is_quick)
        show = duration if row.is_time else rate
        comparisons.append(Comparison(title, times[row.work], row.baseline, times[row.beside[0]], show))
    return comparison_table(comparisons)

"""What 8f2bf431 stores for one whole application: that of shop.py, and each form that was new in that release.

    python market.py future|earlier|past|idle URL    store it (run once and in this order, by make_data.py, with the release)
    python market.py read URL [restored]             open it again, and check every value, run and job

The steps are those of shop.py, whose own writer needs f754a7a5: it relies on a renamed step that runs again, and on a
cancellation that an `except` uses up. No step uses a private name.
"""

from __future__ import annotations

import os
import sys

if __name__ == "__main__":
    os.environ.update(SHOP_STEP=sys.argv[1], SHOP_STORE=sys.argv[2], RINGCAST_STORE=sys.argv[2], RINGCAST_STORE_SHARED="yes")

import asyncio
import socket
import tempfile
import time

import market_jobs
import market_runs
import market_states
import shop
import shop_jobs
import shop_states
from commands import answer, command
from shop_checks import HAS_SQL, PATIENCE, READS, STEP, STORE, same

from ringcast import Node, NodeConfig

CHANGED = *shop.CHANGED, "market.Swapped", "market.Renamed", "market.Retyped", "market.retyped"
"""The classes whose code has changed on purpose. `ringcast check` must find nothing in any other."""


async def future(node: Node) -> None:
    await shop_states.future(node)


async def earlier(node: Node) -> None:
    for module in (shop_states, market_states, market_runs, shop_jobs):
        await module.earlier(node)


async def past(node: Node) -> None:
    for module in (shop_states, market_states, market_runs):
        await module.past(node)
    if HAS_SQL:
        await node.ref(shop_jobs.Desk, "tasks").add(await asyncio.to_thread(stored_tasks.past))
    await shop_jobs.past(node)
    await shop_agents.past(node)  # it lets all runs come to rest
    await market_jobs.past(node)
    await asyncio.gather(shop_jobs.at_the_last_moment(node), market_jobs.at_the_last_moment(node))
    os._exit(0)


async def read(node: Node) -> None:
    await market_jobs.begin_by_themselves()
    await shop_jobs.read(node)  # its jobs, too, must begin without a call
    for module in (market_jobs, shop_states, market_states, market_runs, shop_agents):
        await module.read(node)
    if HAS_SQL:
        ids = await node.read(node.ref(shop_jobs.Desk, "tasks"))
        await asyncio.to_thread(stored_tasks.read, ids, lambda line: asyncio.run(answer(node, line)))


def make_node() -> Node:
    config = NodeConfig(ask_timeout=PATIENCE, store_timeout=30, profile="wan", job_workers=6, inline_jobs=True)
    labels = {"shift": "night" if READS else "day"}
    return Node(cluster="released", store=STORE, config=config, discovery=[], devices={"camera:0": 1}, labels=labels, carry=[market_jobs.TENANT])


async def main() -> None:
    if STEP == "idle":
        await shop_jobs.idle(make_node())
        await market_jobs.idle(make_node())
        return
    async with make_node() as node:
        await globals()[STEP](node)


if __name__ == "__main__":
    if not READS:
        shift = shop.CLOCKS[STEP] - time.monotonic()
        time.time = lambda: time.monotonic() + shift
        time.time_ns = lambda: int(time.time() * 1e9)  # LangGraph sorts checkpoints by it
        socket.gethostname = lambda: "example"
    if STEP in ("past", "read"):
        import shop_agents
    if HAS_SQL and STEP in ("past", "idle", "read"):
        import stored_tasks

        os.environ["DJANGO_SETTINGS_MODULE"] = "shop_settings"
        {"past": lambda: None, "idle": stored_tasks.idle, "read": stored_tasks.read_without_worker}[STEP]()
    with tempfile.TemporaryDirectory() as folder:
        os.environ["SHOP_FOLDER"] = folder
        if READS:
            os.environ["TMPDIR"] = tempfile.tempdir = folder  # it has the holds of devices, and several readers run at once
            code, said = command("check --node __main__:make_node --strict" + "".join(f" --allow {name}" for name in CHANGED))
            same(code, 0, f"`ringcast check` says {said}, and its exit code")
        os.environ["RINGCAST_LOG"] = os.environ.get("SHOP_LOG", "critical")  # jobs fail on purpose
        asyncio.run(main())
    print(f"{STEP} market {STORE.partition(':')[0]}: well")

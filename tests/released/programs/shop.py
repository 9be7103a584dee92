"""What f754a7a5 stores for one whole application: states, workflows, jobs, Django's tasks and agents.

    python shop.py future|earlier|past|idle URL    store it (run once and in this order, by make_data.py, with the release)
    python shop.py read URL [restored]             open it again, and check every value, run and job

The steps are releases of the application, whose code differs where a module tests `STEP`. What `future` stores has not expired.
`past` ends by a crash, and `idle` sends while no node runs, which only PostgreSQL can take. No step uses a private name.
Later releases cannot run `past`, because they block the run whose step it has renamed. market.py is their writer.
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
from datetime import UTC, datetime

import shop_jobs
import shop_runs
import shop_states
from commands import answer, command
from shop_checks import DAY, HAS_SQL, PATIENCE, READS, STEP, STORE, same

from ringcast import Node, NodeConfig

PAST = datetime(2015, 1, 1, tzinfo=UTC).timestamp()
CLOCKS = {"future": datetime(2400, 1, 1, tzinfo=UTC).timestamp(), "earlier": PAST - DAY, "past": PAST, "idle": PAST + 600}
CHANGED = "shop.unfit", "shop.Edited", "shop.Changed", "shop.Mailing", "released.Teller"
"""The classes whose code, or order of a set, has changed on purpose. `ringcast check` must find nothing in any other."""


async def future(node: Node) -> None:
    await shop_states.future(node)


async def earlier(node: Node) -> None:
    for module in (shop_states, shop_runs, shop_jobs):
        await module.earlier(node)


async def past(node: Node) -> None:
    await shop_states.past(node)
    await shop_runs.past(node)
    if HAS_SQL:
        await node.ref(shop_jobs.Desk, "tasks").add(await asyncio.to_thread(stored_tasks.past))
    await shop_jobs.past(node)
    await shop_agents.past(node)  # it lets all runs come to rest
    await shop_jobs.at_the_last_moment(node)
    os._exit(0)


async def read(node: Node) -> None:
    await shop_jobs.read(node)  # first, because its jobs must begin without a call
    for module in (shop_states, shop_runs, shop_agents):
        await module.read(node)
    await shop_states.read_without_stamp(node)
    if HAS_SQL:
        ids = await node.read(node.ref(shop_jobs.Desk, "tasks"))
        await asyncio.to_thread(stored_tasks.read, ids, lambda line: asyncio.run(answer(node, line)))


def make_node() -> Node:
    config = NodeConfig(ask_timeout=PATIENCE, store_timeout=30, profile="wan", job_workers=6, inline_jobs=True)
    return Node(cluster="released", store=STORE, config=config, discovery=[], devices={"camera:0": 1})


async def main() -> None:
    if STEP == "idle":
        await shop_jobs.idle(make_node())
        return
    async with make_node() as node:
        await globals()[STEP](node)


if __name__ == "__main__":
    if not READS:
        shift = CLOCKS[STEP] - time.monotonic()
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
    print(f"{STEP} shop {STORE.partition(':')[0]}: well")

"""The actors of `test_cleanup_beside_release`. `main` runs a node until its standard input is closed."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from ringcast import DurableActor, Node, NodeConfig, Seeds, handler, index, stored_list
from ringcast.runtime.durable import poll
from ringcast.runtime.durable.workflows.handles import expiry

FREQUENT_PASSES = (
    (poll, "FIRST_PRUNE", (0.0, 0.0)),
    (poll, "POLL_INTERVAL", 0.5),
    (poll, "PRUNE_INTERVAL", 5.0),  # Each walk restarts the 3 s for which the collector leaves a receipt alone.
    (expiry, "GRACE", 0.0),
)


class Session(DurableActor[str], name="beside.Session", expire_after=3, idle_after=0.5):
    by_user = index(lambda state: state)
    visits = stored_list(str)

    async def visit(self, user: str) -> None:
        self.state = user
        await self.visits.append(user)


class Report(DurableActor[None], name="beside.Report", idle_after=0.5):
    @handler(resumable=True, keep=3)
    async def brief(self) -> None:
        await self.context.step("announce", self.context.emit, self.context.key)
        await self.context.step("visit", self._visit)

    async def _visit(self) -> None:
        await self.context.send(self.context.ref(Session, self.context.key).visit, self.context.key)

    @handler(resumable=True, keep=3600)
    async def lasting(self) -> str:
        return self.context.node_id


async def serve(store: str, cluster: str, seed: str) -> None:
    config = NodeConfig(task_slots=0)
    discovery = [Seeds([seed])]
    async with Node(
        cluster=cluster, discovery=discovery, bootstrap="join", store=store, hosts=[__name__], config=config
    ):
        await asyncio.to_thread(sys.stdin.read)


def main() -> None:
    assert Path(poll.__file__).resolve().is_relative_to(Path.cwd()), "the node must run the code of the release"
    for module, name, value in FREQUENT_PASSES:
        setattr(module, name, value)
    asyncio.run(serve(*sys.argv[1:]))

"""Nodes keep real time while a test freezes it, and survive a loop that pauses."""

import asyncio
import time
from datetime import UTC, datetime

import pytest
from freezegun import freeze_time

from ringcast import Actor, CallTimeout, Client, Node, NodeConfig, Seeds, handler, using
from tests.unit.runtime.places import new_cluster


class Calendar(Actor, expose=True):
    async def year(self) -> int:
        return datetime.now(UTC).year

    async def echo(self, moment: datetime) -> datetime:
        return moment

    @handler(cancellable=True)
    async def wait(self) -> None:
        await asyncio.Event().wait()


@pytest.mark.parametrize("year", [2001, 2060])
async def test_nodes_that_start_before_or_under_a_frozen_clock_work_together(year: int) -> None:
    async with Node(cluster=new_cluster(), discovery=[]) as owner:
        with freeze_time(f"{year}-06-01"):
            async with (
                Node(cluster=owner.cluster, discovery=[Seeds([owner.address])], hosts=[]) as node,
                Client(node.address, cluster=owner.cluster) as client,
            ):
                for caller in (owner, node, client):
                    calendar = caller.ref(Calendar, "a")
                    assert await calendar.year() == year
                    with pytest.raises(CallTimeout):
                        await using(calendar, timeout=0.01).wait()
                    assert await calendar.echo(datetime.now(UTC)) == datetime.now(UTC)
        assert await owner.ref(Calendar, "a").year() == datetime.now(UTC).year


@pytest.mark.slow
def test_a_node_outlasts_the_pause_between_two_cells_of_a_shell() -> None:
    node = Node(cluster=new_cluster(), discovery=[], config=NodeConfig(stuck_after=3))
    with asyncio.Runner() as shell:
        shell.run(node.start())
        time.sleep(4)
        shell.run(asyncio.sleep(0.2))
        assert shell.run(node.ref(Calendar, "a").year()) > 2000
    assert "stopped" in repr(node)


def test_the_loop_gets_its_clock_back_when_the_last_node_or_client_has_stopped() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        async with Node(cluster=new_cluster(), discovery=[]) as node:
            client = Client(node.address, cluster=node.cluster)
            await client.start()
        assert "time" in vars(loop)
        await client.close()
        assert "time" not in vars(loop)

    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(main())

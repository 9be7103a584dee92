"""One node, with an actor for each job. The jobs are enqueued by ``ringcast_send``, in one statement."""

import asyncio
import uuid

from ringcast import Concurrency, DurableActor, Node, handler, run

from .burst import AT_ONCE
from .load import JobLoad

SEND = """
SELECT count(ringcast_send('benchmarks.Job', n, 'work', jsonb_build_object('number', n, 'tenant', n % $3)))
FROM generate_series($1::int, $2::int) AS n
"""
NEWCOMER = -1

load: JobLoad


class Job(DurableActor[None], name="benchmarks.Job"):
    @handler(resumable=True, from_sql=True, concurrency=Concurrency(AT_ONCE, group_by="tenant"))
    async def work(self, number: int, tenant: int) -> None:
        await self.context.step("insert", load.job, number)


async def wait_for_queued(node: Node, count: int) -> None:
    queues = node._parts.durable.runs.run_queues
    while sum(queue.summary.queued for queue in queues.keepers()) < count:  # noqa: ASYNC110
        await asyncio.sleep(0.05)


async def main() -> None:
    await load.open()
    async with Node(cluster=uuid.uuid4().hex, discovery=[], store=load.database) as node:
        load.begin_timing()
        await load.pool.execute(SEND, 1, load.jobs, load.groups)
        await wait_for_queued(node, load.jobs - AT_ONCE)
        load.end_timing("enqueued", load.jobs)
        # The actors of a short queue would otherwise still be in memory, which those of a long one are not.
        while node.stats()["actors"] > 2 * AT_ONCE:  # noqa: ASYNC110
            await asyncio.sleep(0.1)

        if load.groups == 1:
            await load.pool.execute(SEND, NEWCOMER, NEWCOMER, 2)
            await wait_for_queued(node, load.jobs - AT_ONCE + 1)
            while NEWCOMER not in load.started:
                await load.let_finish(1)
            load.figures["newcomer_slot"] = len(load.started) - AT_ONCE
        await load.drain()


if __name__ == "__main__":
    load = JobLoad()
    run(main())

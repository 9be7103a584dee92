"""The job in each of ringcast's forms. Worker processes import this module."""

from typing import Any

from ringcast import DurableActor, handler, job

from .burst import AT_ONCE, INSERT
from .plain_job import insert_row

pool: Any = None
"""The application's asyncpg pool. Only the node's process sets it."""


async def insert_row_async(number: int) -> None:
    await pool.execute(INSERT, number)


@job(name="benchmarks.async_job", concurrency=AT_ONCE)
async def async_job(number: int) -> None:
    await insert_row_async(number)


@job(name="benchmarks.plain_job", concurrency=AT_ONCE)
def plain_job(number: int) -> None:
    insert_row(number)


class LimitedWorkflow(DurableActor[None], name="benchmarks.LimitedWorkflow"):
    @handler(resumable=True, concurrency=AT_ONCE)
    async def work(self, number: int) -> None:
        await self.context.step("insert", insert_row_async, number)

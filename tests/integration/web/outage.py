"""Jobs whose mail provider is down until the file ``provider-is-up`` exists, beside others that work."""

import asyncio
import os
from pathlib import Path
from typing import Any

from ringcast import Backoff, Concurrency, Cron, Every, job

ERROR = "smtp.shop.test refuses <b>connections</b>"
NEXT_ATTEMPT_IN_AN_HOUR = Backoff(first=3600, limit=3600)


@job(
    name="shop.mail",
    tries=5,
    backoff=NEXT_ATTEMPT_IN_AN_HOUR,
    concurrency=Concurrency(10, group_by="tenant"),
    expose=True,
)
async def mail(tenant: str, number: int) -> None:
    if not await asyncio.to_thread(Path("provider-is-up").exists):
        raise ConnectionError(ERROR)


@job(name="shop.thumbnail", expose=True)
async def thumbnail() -> None:
    await asyncio.sleep(0.05)


@job(name="shop.invoices", schedule=Cron("30 3 * * *", "Europe/Berlin"))
async def invoices() -> None: ...


@job(name="shop.sync", schedule=Every(900))
async def sync() -> None: ...


def define_job(number: int) -> Any:
    async def function() -> None: ...

    function.__name__ = function.__qualname__ = f"task_{number}"
    return job(name=f"shop.task_{number}", expose=True)(function)


FURTHER_JOBS = [define_job(number) for number in range(int(os.environ.get("OUTAGE_FURTHER_JOBS", "0")))]
globals().update({one.__name__: one for one in FURTHER_JOBS})

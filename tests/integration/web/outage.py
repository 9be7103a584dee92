"""Jobs whose mail provider is down until the file ``provider-is-up`` exists, beside others that work."""

import asyncio
from pathlib import Path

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

"""An application whose runs fail, retry and wait, for an operator at the dashboard."""

import asyncio
import time

from ringcast import Actor, Backoff, Device, DurableActor, handler, job

broken = {"export"}


@job(name="night.report", tries=1, keep=600)
def report() -> None:
    print("row 17 is odd")
    raise ValueError("the report is wrong")


@job(name="night.export", tries=1, keep=600)
async def export() -> None:
    if "export" in broken:
        raise OSError("the disk is full")


@job(name="night.render", placement=Device("gpu"))
def render() -> None:
    time.sleep(120)


def charge() -> None:
    raise ConnectionError("the bank is closed")


class Booking(DurableActor[int], name="night.Booking"):
    @handler(resumable=True, keep=600)
    async def refund(self, name: str) -> bool:
        return bool(await self.context.approval(name, {"iban": "DE0212"}, timeout=3600))

    @handler(resumable=True, keep=600)
    async def close(self) -> None:
        await self.context.step("export", export)

    @handler(resumable=True)
    async def renew(self) -> None:
        await self.context.step("charge", charge, tries=9, backoff=Backoff(first=3600, limit=3600))


class Counter(Actor, name="night.Counter"):
    async def serve(self) -> None:
        await asyncio.sleep(600)

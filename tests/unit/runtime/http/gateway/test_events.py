"""The end of a stream of server-sent events."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

from ringcast import Actor
from ringcast.runtime.http.gateway.events import send_events
from ringcast.testing import cluster, simulated


class Quiet(Actor):
    async def feed(self) -> AsyncIterator[int]:
        yield 1
        await asyncio.Event().wait()


@simulated
async def test_a_request_ends_although_its_authorization_check_loses_a_cancellation() -> None:
    checking = asyncio.Event()

    async def recheck() -> None:
        if not checking.is_set():
            checking.set()
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

    async def receive() -> dict[str, str]:
        await checking.wait()
        return {"type": "http.disconnect"}

    async with cluster(1, hosts=[__name__]) as c:
        items: Any = aiter(c.ref(Quiet, 1).feed())
        sent: asyncio.Queue[Any] = asyncio.Queue()
        unused: Any = None
        sending = send_events(items, receive, sent.put, encode=b"%d".__mod__, recheck=recheck, explain=unused)
        done, _ = await asyncio.wait([asyncio.create_task(sending)], timeout=60)
        assert [request.result() for request in done] == [None]

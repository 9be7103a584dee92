"""An actor whose task or child is working is not idle."""

from __future__ import annotations

import asyncio

from ringcast import Actor, props
from ringcast.testing import cluster, simulated

HERE = [__name__]


class Encoder(Actor, name="working.Encoder"):
    async def ping(self) -> None:
        pass


class Video(Actor, name="working.Video", idle_after=2):
    is_uploaded = False

    async def upload(self) -> None:
        self.context.create_task(self._upload())

    async def upload_in_plain_task(self) -> None:
        self.task = asyncio.create_task(self._upload())

    async def _upload(self) -> None:
        await asyncio.sleep(10)
        self.is_uploaded = True

    async def result(self) -> bool:
        return self.is_uploaded

    async def encode(self) -> Encoder:
        return await self.context.spawn(props(Encoder))


@simulated
async def test_the_idle_time_begins_when_the_task_has_ended() -> None:
    async with cluster(1, hosts=HERE) as c:
        video = c.ref(Video, 1)
        await video.upload()
        await asyncio.sleep(11.5)
        assert await video.result()
        await asyncio.sleep(3)
        assert c.node(0).stats()["actors"] == 0


@simulated
async def test_a_task_that_may_be_a_librarys_does_not_keep_its_actor() -> None:
    async with cluster(1, hosts=HERE) as c:
        await c.ref(Video, 1).upload_in_plain_task()
        await asyncio.sleep(3)
        assert c.node(0).stats()["actors"] == 0


@simulated
async def test_a_parent_stays_until_its_child_has_stopped() -> None:
    async with cluster(1, hosts=HERE) as c:
        encoder = await c.ref(Video, 1).encode()
        await asyncio.sleep(6)
        await encoder.ping()
        await c.node(0).stop(encoder)
        await asyncio.sleep(3)
        assert c.node(0).stats()["actors"] == 0

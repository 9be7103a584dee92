"""Restate's side: ``with_restate handlers``, or ``with_restate KEYS HANDLERS`` for the callers.

It runs in Restate's environment. Restate's server stands between the two, with its defaults, by which it syncs its log
before it answers.
"""

import asyncio
import socket
import sys
import time

import aiohttp
import restate
import uvicorn
import uvloop

from benchmarks.calls.worker import serve

from .loads import STEPS, additions, processes, step

INGRESS, ADMIN = 8080, 9070

account, steps = restate.VirtualObject("Account"), restate.Service("Steps")


@account.handler()
async def add(context: restate.ObjectContext) -> int:
    new = (await context.get("total", type_hint=int) or 0) + 1
    context.set("total", new)
    return new


@account.handler(kind="shared")
async def total(context: restate.ObjectSharedContext) -> int:
    return await context.get("total", type_hint=int) or 0


@steps.handler()
async def run(context: restate.Context) -> int:
    return sum([await context.run_typed(f"step {number}", step, number=number) for number in range(STEPS)])


async def handle():
    listener = socket.create_server(("127.0.0.1", 0))
    config = uvicorn.Config(restate.app([account, steps]), http="zttp", http2=True, lifespan="off", log_level="warning")
    await asyncio.gather(uvicorn.Server(config).serve([listener]), serve({}, str(listener.getsockname()[1])))


async def call(keys, handlers):
    async def post(path, port=INGRESS, body=None):
        skipped = () if body else ("Content-Type",)  # a handler without input refuses one
        async with session.post(f"http://127.0.0.1:{port}/{path}", json=body, skip_auto_headers=skipped) as response:
            if not response.ok:
                raise RuntimeError(f"{path}: {response.status} {await response.text()}")
            return await response.json()

    async def post_once_started(*request):
        end = time.monotonic() + 45
        while True:
            try:
                return await post(*request)
            except RuntimeError, aiohttp.ClientError:
                if time.monotonic() > end:
                    raise
                await asyncio.sleep(0.2)

    async with aiohttp.ClientSession() as session:
        await post_once_started("deployments", ADMIN, {"uri": f"http://127.0.0.1:{handlers}"})
        await post_once_started("Account/first/total")
        loads = additions(
            lambda key: post(f"Account/{key}/add"), lambda key: post(f"Account/{key}/total"), int(keys), is_warm=False
        )
        await serve(loads | processes(lambda name: post("Steps/run")))


if __name__ == "__main__":
    uvloop.run(handle() if sys.argv[1] == "handlers" else call(*sys.argv[1:]))

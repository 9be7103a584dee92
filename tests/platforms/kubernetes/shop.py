"""The application in the images. ``ringcast up shop`` hosts it, and ``uvicorn --factory shop:web`` runs its jobs.

The last release runs this module too.
"""

import asyncio
import os
import time

from ringcast import DurableActor, Node, handler, job

if cores := int(os.environ.get("IMITATED_CORES", "0")):
    os.sched_getaffinity = lambda pid, /: set(range(cores))

_kept = b""


class Counter(DurableActor[int], name="shop.Counter", expose=True):
    async def add(self) -> int:
        self.state += 1
        return self.state

    @handler(read_only=True)
    async def total(self) -> int:
        return self.state


@job(name="shop.report", concurrency=None)
def report(megabytes: int, seconds: float) -> int:
    """Fill this process with some data, which it keeps as it would an imported library. Return its pid."""
    global _kept
    if len(_kept) < megabytes << 20:
        _kept = b"x" * (megabytes << 20)
    time.sleep(seconds)
    return os.getpid()


@job(name="shop.export")
def export(megabytes: int, seconds: float) -> int:
    """Do the same as a second function, which gets a process even if all reports are running."""
    return report(megabytes, seconds)


def user_of(request: object) -> str:
    return "ann"


def owns(user: str, actor: object, method: str) -> bool:
    return True


def web() -> object:
    # Imported here, so that job processes and the other pods do not pay for them.
    from starlette.applications import Starlette
    from starlette.requests import Request
    from starlette.responses import JSONResponse
    from starlette.routing import Route

    node = Node()

    async def outcome(function: str, megabytes: int, seconds: float) -> int | str:
        try:
            handle = await node.enqueue({"report": report, "export": export}[function], megabytes, seconds)
            return await handle.result()
        except Exception as error:
            return f"{type(error).__name__}: {error}"

    async def run_jobs(request: Request) -> JSONResponse:
        """Run a job for each function's name with its arguments, and reply with their results or errors."""
        return JSONResponse(await asyncio.gather(*(outcome(*call) for call in await request.json())))

    return Starlette(lifespan=node.lifespan, routes=[Route("/jobs", run_jobs, methods=["POST"])])

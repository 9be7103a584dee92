"""The services of a node, in their order.

The core of a node hears of a view, a fence and the end in an order that is written out, because its parts depend on
each other. The core does not depend on the services. `services` lists them, and each hears of everything through that
list: of views and fences in its order, and of leaving and stopping in the reverse order.

Durable state is a service too, but is not in the list: it hears of a view in the middle of the core's sequence.
"""

from collections.abc import Awaitable, Mapping, Sequence

from ...discovery.member import View
from ..clients.listener import ClientListener
from ..flow.service import Service
from ..shared.shared import Shared
from ..tasks.service import TaskService
from ..workers.service import WorkerService


def services(
    tasks: TaskService,
    client_listener: ClientListener,
    shared: Shared,
    workers: WorkerService,
    jobs: Service,
) -> Sequence[Service]:
    """Return an instance's services. Tasks and their pool end last, because actors and clients wait for them."""
    return (
        _Pool(workers),
        _Tasks(tasks),
        client_listener,
        shared,
        _DedicatedWorkers(workers),
        jobs,
    )


class _Pool(Service):
    """The pool of all worker processes."""

    def __init__(self, workers: WorkerService) -> None:
        self._workers = workers

    def view_changed(self, view: View) -> None:
        self._workers.view_changed(view)

    async def stop(self, why: str) -> None:
        await self._workers.stop_pool()


class _Tasks(Service):
    """Plain functions in worker processes."""

    def __init__(self, tasks: TaskService) -> None:
        self._tasks = tasks

    def view_changed(self, view: View) -> None:
        self._tasks.view_changed(view)

    def drain(self, max_wait: float, actors: Awaitable[object]) -> Awaitable[object]:
        return self._tasks.leave(max_wait, actors)

    async def stop(self, why: str) -> None:
        await self._tasks.stop(why)

    def stats(self) -> Mapping[str, int | float]:
        return self._tasks.stats()


class _DedicatedWorkers(Service):
    """The processes of isolated objects and jobs."""

    def __init__(self, workers: WorkerService) -> None:
        self._workers = workers

    def fenced(self) -> None:
        self._workers.fenced()

    def drain(self, max_wait: float, actors: Awaitable[object]) -> Awaitable[object]:
        return self._workers.leave(actors)

    async def stop(self, why: str) -> None:
        await self._workers.stop_dedicated(why)

"""`MissingTasks`: hands a task that this node's code lacks to a node that has it, as in a rolling deployment.

A *task queue* is one job that runs many functions, as for Django's tasks. Each job names its *task* by a dotted path.
All hosts of the queue therefore count as knowing every task, and only an import in a worker process tells the truth.
The job's ``_has_task`` is the function that makes this import. It is None for an ordinary job.

Before a node's first attempt of a task, its process looks the task up. If that is missing, the node asks the queue's
other hosts. While one of them has it or has not answered, the job is *stranded*: it waits without a process, and is
offered only to those that have it. It then moves like any waiting job, so it uses up no try. If no host has the task,
the attempt is made here, and fails.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, cast

from ringcast._timing.cancellation import shielded
from ringcast._timing.clock import monotonic
from ringcast.errors import CallError

from ...transport import rpc
from ...workers.jobs.job_line import PlaceInLine
from ..one_attempt import look_up_task
from .handover import function_of
from .timing import LOOKUP_TIMEOUT, MISSING_FOR, STEP_TIMEOUT

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ...routing.node_calls import NodeCalls
    from ...workers.jobs.job_workers import Reservation
    from ...workers.service import WorkerService
    from ..definition import AnyJob
    from .giver import JobGiver


class MissingTasks:
    """Knows which tasks this node has, answers the other hosts, and strands the jobs whose tasks it lacks."""

    def __init__(self, host: Host, calls: NodeCalls, giver: JobGiver) -> None:
        """Begin to serve the other hosts' questions. The node's `JobWorkers` must call `check` for each task."""
        self._host = host
        self._calls = calls
        self._giver = giver
        self._present: set[str] = set()
        """The tasks that a process of this node has found. They are not looked up again."""
        self._lookups: dict[str, asyncio.Task[None]] = {}
        """The recent look-ups for other hosts, by task. A burst of jobs asks the same question many times."""
        calls.serve(rpc.HAS_TASK, self._on_question)

    # ---- on the node that has the job ----

    async def check(self, reservation: Reservation, cell: Cell, task: str) -> bool:
        """Return whether a job's attempt may use the process that it has reserved. If not, release that.

        For a stranded job this waits until the job's activation ends, or until no host has the task any more.
        """
        job = function_of(cell.actor_class)
        if task in self._present or job._has_task is None or not self._other_hosts(cell.actor_class):
            return True
        time_limit = asyncio.timeout(job._policy.timeout)
        try:
            async with time_limit:
                is_present = await reservation.run(look_up_task, job._has_task, task)
        except Exception:
            # The import has hung or crashed, which is a failed attempt. After a crash, the reservation raises that
            # error again. After a hang the process is killed, and the attempt times out in another.
            if not time_limit.expired():
                return True
            reservation.release()
            return False
        if is_present is False:
            reservation.release()
            await self._wait_for_move(cell, job.name, task)
            return False
        self._present.add(task)
        if is_present is None and reservation.lent is not None:
            # The module has run halfway in this process. A second import there could fail with a misleading error.
            reservation.process.retire()
            reservation.release()
            return False
        return True

    def _other_hosts(self, actor_class: HostedClass) -> list[str]:
        """Return the other nodes that could take a queue's job, and can be asked."""
        host = self._host
        if not host.pins.is_honoured:
            return []  # No job can move without a pin, so it would be stranded for ever.
        return [
            node
            for node in host.classes.hosts(actor_class)
            if node != host.node_id and not host.members[node].leaving and self._calls.can_call(node, rpc.HAS_TASK)
        ]

    async def _wait_for_move(self, cell: Cell, function: str, task: str) -> None:
        """Strand a job. A move ends its activation, which cancels this wait. Return if no host has its task."""
        place = PlaceInLine(function, (cell.actor_class.name, cell.key), since=monotonic())
        with self._giver.stranding(place):
            while True:
                answers = await self._ask_other_hosts(cell.actor_class, task)
                is_missing_everywhere = all(answer is False for answer in answers.values())
                # `has_left` says that its move has begun, so it must not start here any more.
                if is_missing_everywhere and not place.has_left:
                    return
                self._giver.offer_to(place, tuple(node for node, answer in answers.items() if answer))
                # Ask again now and then, because hosts may join, leave, or finish their look-ups.
                await self._host.wait_for_view(2 * STEP_TIMEOUT)

    async def _ask_other_hosts(self, actor_class: HostedClass, task: str) -> dict[str, bool | None]:
        """Return for each other host whether it has a task. None stands for one that has not answered in time."""

        async def ask(node: str) -> bool | None:
            with contextlib.suppress(CallError):
                return await self._calls.call(node, rpc.HAS_TASK(actor_class.name, task), seconds=2 * STEP_TIMEOUT)
            return None

        nodes = self._other_hosts(actor_class)
        return dict(zip(nodes, await asyncio.gather(*map(ask, nodes)), strict=True))

    # ---- on the other hosts ----

    async def _on_question(self, class_name: str, task: str) -> bool:
        """Serve `rpc.HAS_TASK`. A look-up may have to start a process, so it goes on if the caller gives up."""
        if task in self._present:
            return True
        if task not in self._lookups:
            self._lookups[task] = self._host.background(self._look_up(class_name, task))
        await shielded(self._lookups[task])
        return task in self._present

    async def _look_up(self, class_name: str, task: str) -> None:
        """Answer another host's question: add a task to `_present` if one of this node's processes finds it."""
        job = function_of(self._host.classes.named(class_name))
        is_task_queue = job._has_task is not None  # Here, the queue's name may belong to an ordinary job.
        if is_task_queue and await self._is_found(job, task):
            self._present.add(task)
        # Until then, further questions get the answer of this look-up, and start no other.
        self._host.loop.call_later(MISSING_FOR, self._lookups.pop, task)

    async def _is_found(self, job: AnyJob, task: str) -> bool:
        """Return whether a process finds a task. One that cannot start, or hangs, could not run the task either.

        A busy node may have no process for the look-up until a long job ends. So only a look-up that had a free process
        counts as hanging when its time is up, and any other is repeated.
        """
        service = cast("WorkerService", self._host.workers)
        workers = service.job_workers
        while True:
            has_free_process = service.job_line.free > 0
            time_limit = asyncio.timeout(LOOKUP_TIMEOUT)
            try:
                async with time_limit:
                    return await workers.run_aside(job, look_up_task, job._has_task, task) is not False
            except Exception:
                if has_free_process or not time_limit.expired():
                    return False

"""`NodeProfiler`: samples this node and its worker processes for an operator."""

import asyncio
import contextlib
import inspect
import json
import os
import subprocess
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import RingcastError
from ringcast.interpreter.code_objects import file_of, written_name
from ringcast.system.child import calling
from ringcast.system.inspection import CAN_SAMPLE, allow_sampler

from ..jobs.job_actor import job_of
from .attribution import function_key
from .sampler import sample_until_end_of_input

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..workers.process_worker import ProcessWorker
    from ..workers.service import WorkerService

SECONDS_MAX = 600

NEW_WORKERS_SECONDS = 0.1
"""How often the sampler is told of the workers."""


class NodeProfiler:
    """Takes one profile at a time, because a process can admit only one sampler."""

    def __init__(self, host: Host, workers: WorkerService) -> None:
        self._host = host
        self._workers = workers
        self._is_sampling = False
        self._is_abandoned = False

    def abandon(self) -> None:
        """End the present profile early, because its command was interrupted."""
        self._is_abandoned = True

    async def profile(self, seconds: float) -> dict[str, Any]:
        """Return the ``stacks`` of so many seconds, each a `SampledStack`, and what is ``missing``, if anything."""
        if not 0 < seconds <= SECONDS_MAX:
            raise ValueError(f"a profile takes up to {SECONDS_MAX} seconds")
        if not CAN_SAMPLE:
            raise RingcastError("only a node on Linux can be profiled; use `python -m profiling.sampling` there")
        if sys.version_info < (3, 15):
            raise RingcastError("Python 3.14 has no sampler: run this node with Python 3.15, or use py-spy there")
        if self._is_sampling:
            raise RingcastError("another profile is being taken; try again when that has ended")
        self._is_sampling = True
        self._is_abandoned = False
        try:
            found = await self._sample(seconds)
        finally:
            self._is_sampling = False
        return {"stacks": found["stacks"], "missing": _why_missing(found["refusals"])}

    async def _sample(self, seconds: float) -> Any:
        # A thread waits for the process, because not every event loop can, and the application may reap children.
        # It is not one of the loop's own, which a busy application may keep occupied.
        thread = ThreadPoolExecutor(1, "ringcast-profile")
        in_thread: Any = partial(asyncio.get_running_loop().run_in_executor, thread)
        command = [sys.executable, *calling(sample_until_end_of_input)]
        pipe = subprocess.PIPE
        sampler = await in_thread(partial(subprocess.Popen, command, stdin=pipe, stdout=pipe, start_new_session=True))
        admitted: set[ProcessWorker] = set()
        try:
            allow_sampler(sampler.pid)
            await in_thread(_send, sampler, self._declared())
            await in_thread(sampler.stdout.readline)
            deadline = monotonic() + seconds
            while (left := deadline - monotonic()) > 0 and not self._is_abandoned:
                workers = self._workers.processes()
                for worker in workers - admitted:
                    worker.admit_sampler(sampler.pid)
                admitted |= workers
                await in_thread(_send, sampler, [os.getpid(), *(worker.pid for worker in workers)])
                await asyncio.sleep(min(left, NEW_WORKERS_SECONDS))
            output, _ = await in_thread(sampler.communicate, b"\n")
            return json.loads(output)
        except (OSError, ValueError) as error:
            raise RingcastError("the sampler has failed; see the node's stderr for the cause") from error
        finally:
            for worker in admitted:
                worker.admit_sampler(0)
            sampler.kill()
            thread.shutdown()
            with contextlib.suppress(OSError, ValueError):
                sampler.communicate()

    def _declared(self) -> dict[str, tuple[str, str]]:
        """Return the kind and the name of each handler and job, by its `function_key`."""
        functions: list[tuple[Any, str, str]] = []
        for actor_class in self._host.classes.by_name.values():
            if actor_class.is_job:
                job = job_of(actor_class.actor.cls)
                if not job._is_task_queue:  # Each of a queue's tasks has a function of its own.
                    functions.append((job.__wrapped__, "job", job.name))
            elif actor_class.is_here:
                handlers = [message.function for message in actor_class.actor.messages.values()]
                functions += ((function, "handler", "") for function in handlers)

        by_key = defaultdict[str, set[tuple[str, str]]](set)
        for decorated, kind, name in functions:
            function = inspect.unwrap(decorated)
            if code := getattr(function, "__code__", None):
                file, written = file_of(code), written_name(function)
                depth = str(function.__module__).count(".") + 1 + file.endswith("__init__.py")
                by_key[function_key(file, written, depth)].add((kind, name or written))
        # Code that several share, such as a decorator's without `functools.wraps`, stands for none of them.
        return {key: found.pop() for key, found in by_key.items() if len(found) == 1}


def _send(sampler: subprocess.Popen[bytes], value: object) -> None:
    assert sampler.stdin is not None
    sampler.stdin.write(json.dumps(value).encode() + b"\n")
    sampler.stdin.flush()


def _why_missing(refusals: list[str]) -> str | None:
    if not refusals:
        return None
    return (
        f"{len(refusals)} of its processes could not be read ({refusals[0]}). Linux allows that to a process of the "
        "same user if kernel.yama.ptrace_scope is at most 1, and if the node has not changed its user after its start. "
        "At 1, a worker must also admit the sampler, which it cannot while C code holds the GIL"
    )

"""Faults of simulated machines that are neither healthy nor gone: loose cables and failing disks."""

from __future__ import annotations

import asyncio
import contextlib
import errno
from collections.abc import Callable, Generator, Sequence
from functools import partial
from random import Random
from typing import Any
from unittest import mock

from ringcast.runtime.simulation.loop import VirtualLoop
from ringcast.testing import Cluster, ClusterNode


async def until_one_starts_over(nodes: Sequence[ClusterNode], seconds: float) -> bool:
    """Return True as soon as one of the nodes ends its incarnation, before it can rejoin; False after `seconds`."""
    has_started_over = asyncio.Event()

    def on_fence(real: Callable[..., Any], *args: Any) -> Any:
        has_started_over.set()
        return real(*args)

    with contextlib.ExitStack() as undo, contextlib.suppress(TimeoutError):
        for node in nodes:
            agreement = node.node._membership._driver._participant._agreement  # type: ignore[union-attr]
            spy = partial(on_fence, agreement._start_new_incarnation)
            undo.enter_context(mock.patch.object(agreement, "_start_new_incarnation", spy))
        await asyncio.wait_for(has_started_over.wait(), seconds)
    return has_started_over.is_set()


async def brief_contact(nodes: Sequence[ClusterNode], rng: Random) -> None:
    """Wait while loose cables are in. Half of the time they come out again while a removed node is rejoining."""
    if rng.random() < 0.5:
        await asyncio.sleep(rng.choice([0.1, 0.5, 1.0, 2.0]))
    else:
        await until_one_starts_over(nodes, 3.0)
        await asyncio.sleep(rng.choice([0.0, 0.002, 0.1, 0.3]))


@contextlib.contextmanager
def read_only_disk(c: Cluster, node: ClusterNode) -> Generator[None]:
    """Fail every sync of a machine's disk."""

    def refuse() -> None:
        raise OSError(errno.EROFS, "Read-only file system")

    with mock.patch.object(c.sim.machine(node.name).disk, "on_sync", refuse):
        yield


@contextlib.contextmanager
def hanging_disk(c: Cluster, node: ClusterNode) -> Generator[None]:
    """Hold back the work of a machine's threads, which write its files, until the block ends."""
    machine = c.sim.machine(node.name)
    run_in_executor = VirtualLoop.run_in_executor
    held: list[Callable[[], object]] = []

    def finish(result: asyncio.Future[Any], work: Callable[[], object]) -> None:
        if not result.cancelled():
            result.set_result(work())

    def hold(loop: VirtualLoop, executor: object, function: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        if loop.process.machine is not machine:
            return run_in_executor(loop, executor, function, *args)
        result = loop.create_future()
        held.append(lambda: loop.is_running() and loop.call_soon_threadsafe(finish, result, partial(function, *args)))
        return result

    try:
        with mock.patch.object(VirtualLoop, "run_in_executor", hold):
            yield
    finally:
        for resume in held:
            resume()

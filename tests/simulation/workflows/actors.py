"""The actors that play drawn workflows, and the log of what each pass has seen and done."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field, replace
from typing import Any, cast

from ringcast import Actor, Backoff, DurableActor, RunCancelled, current_run, handler
from ringcast.actors.resumable import running_workflow
from ringcast.testing import Cluster
from tests.simulation.workflows.programs import SLOTS, Node


class Declined(Exception):
    pass


@dataclass
class Trace:
    """What one pass has seen, and how much of that it had seen when it last acted."""

    seen: list[tuple[str, str]] = field(default_factory=list[tuple[str, str]])
    acted_on: int = 0
    has_ended: bool = False
    unfinished: set[str] = field(default_factory=set[str])
    """The parts with a compensation whose body it has begun, and has not finished."""
    is_released: bool = False
    diverted_at: int | None = None
    """How much it had seen when a step that only its release has was cancelled, in front of one that had run."""


@dataclass
class Log:
    """All that has happened in one cluster."""

    c: Cluster
    nodes: dict[str, Node] = field(default_factory=dict[str, Node])
    is_released: bool = False
    passes: defaultdict[tuple[str, str], list[Trace]] = field(default_factory=lambda: defaultdict(list))
    """By the name of the workflow or the child, and the id of its run."""
    effects: defaultdict[str, list[str | None]] = field(default_factory=lambda: defaultdict(list))
    """The `message_id` of each time that the code of a step has begun."""
    timeline: list[tuple[float, str, str]] = field(default_factory=list[tuple[float, str, str]])
    """The time, the step's name and "begins" or "ends", for each try. A try that is cut off has no end."""
    given: set[str] = field(default_factory=set[str])
    """The steps whose results the handler has got."""
    cancelled: set[str] = field(default_factory=set[str])
    compensating: set[str] = field(default_factory=set[str])
    """The parts whose compensation has begun."""
    compensated: set[str] = field(default_factory=set[str])
    waiting_since: dict[str, float] = field(default_factory=dict[str, float])
    """The conditions that a run waits for."""
    signalled: set[str] = field(default_factory=set[str])
    """Those that were true for one saved state, well within their time."""
    cancelled_in_front: set[str] = field(default_factory=set[str])
    """The steps whose task was cancelled in the further step in front of them."""
    violations: list[tuple[str, str]] = field(default_factory=list[tuple[str, str]])


log = cast("Log", None)
"""That of the running trial."""


def is_look_ahead() -> bool:
    """Return whether new steps return placeholders in this pass. Those are no results, and its end is not the run's."""
    return running_workflow("is_look_ahead()").scheduler.look_ahead is not None


@dataclass
class State:
    marks: list[str] = field(default_factory=list[str])
    signal: str = ""
    lent: list[str] = field(default_factory=list[str])


class Register(DurableActor[list[str]], name="workflows.Register", idle_after=2):
    async def mark(self, name: str, serial: int) -> str:
        await _effect(log.nodes[name], "")
        self.state.append(name)
        return name


class SharedRegister(Register, name="workflows.SharedRegister", shares_commit=True): ...


class Plain(Actor, name="workflows.Plain"):
    async def call(self, name: str) -> str:
        return await _effect(log.nodes[name], "")


class Flow(DurableActor[State], name="workflows.Flow", idle_after=2):
    @handler(resumable=True)
    async def run(self, name: str, serial: int = 0) -> str:
        log.passes[name, str(self.context.message_id)].append(trace := Trace(is_released=log.is_released))
        node = log.nodes[name]
        self._allow_drops(node)
        try:
            await Player(self, trace, log.is_released).play(node.parts[0] if node.kind == "child" else node)
        except Exception as error:
            if not is_look_ahead():
                trace.has_ended, trace.acted_on = True, len(trace.seen)
            if node.kind == "child":
                raise Declined(name) from error
        trace.has_ended = not is_look_ahead()
        return name

    async def signal(self, name: str) -> None:
        self.state.signal = name

    async def stop(self) -> int:
        return self.context.cancel(self.run)

    def _allow_drops(self, program: Node) -> None:
        """Name the steps that a release may drop. Dropping a run's latest step would otherwise block it."""
        for part in program.walk():
            if part.release is not None:
                self.context.is_recorded(f"before {part.name}")
            # Without the dropped step, a task gets as far as the next one. That is an added step for the rollback.
            if part.release == "drop" and part.name in log.cancelled_in_front and not log.is_released:
                self.context.is_recorded(part.name)

    async def _mark(self, begin: Callable[[], Awaitable[str]], lent: list[str]) -> str:
        self.state.marks.append(name := await begin())
        lent.append(name)
        self.state.lent = lent
        return name


class KeptFlow(Flow, name="workflows.KeptFlow"):
    @handler(resumable=True, keep=3600)
    async def run(self, name: str, serial: int = 0) -> str:
        return await super().run(name, serial)


class Saga(Flow, name="workflows.Saga"):
    """Plays a workflow of `draw_saga`, and lets its `RunCancelled` through."""

    @handler(resumable=True)
    async def run(self, name: str, serial: int = 0) -> str:
        log.passes[name, str(self.context.message_id)].append(trace := Trace(is_released=log.is_released))
        node = log.nodes[name]
        self._allow_drops(node)
        try:
            await Player(self, trace, log.is_released).play(node.parts[0] if node.kind == "child" else node)
        except Exception:
            trace.has_ended = True
            raise
        trace.has_ended = True
        return name


class Desk(DurableActor[list[str]], name="workflows.Desk", idle_after=2):
    """Has a handler for each kind of `overlap`. A run marks its beginning and its end in the state."""

    @handler(resumable=True)
    async def allow(self, name: str, seconds: float, fails: bool) -> str:
        step = self.context.step
        await step("begin", self._mark, f"+{name}")
        try:
            await self.context.sleep(seconds, name="nap")
            if fails:
                raise Declined(name)
        finally:
            await step("tidy", asyncio.sleep, seconds / 10)
            await step("end", self._mark, f"-{name}")
        return name

    @handler(resumable=True, overlap="queue")
    async def queue(self, name: str, seconds: float, fails: bool) -> str:
        return await self.allow(name, seconds, fails)

    @handler(resumable=True, overlap="replace", keep=3600)
    async def replace(self, name: str, seconds: float, fails: bool) -> str:
        return await self.allow(name, seconds, fails)

    @handler(resumable=True, overlap="skip")
    async def skip(self, name: str, seconds: float, fails: bool) -> str:
        return await self.allow(name, seconds, fails)

    def _mark(self, mark: str) -> None:
        self.state.append(mark)


ITEMS = ["begins", "ends"]
"""Each try of a function or a method emits these."""


def _policy(node: Node) -> dict[str, Any]:
    """Return the options of a function. One that fails for good is tried once, and a flaky one twice."""
    if node.kind == "once" or not node.seconds:
        return {"tries": 2 if node.kind == "flaky" else 1, "once": node.kind == "once"}

    def retry_if(error: Exception) -> bool | float:
        return not node.fails and (node.seconds < 1 or node.seconds * 3)

    return {"tries": 4, "retry_if": retry_if, "backoff": Backoff(2, jitter=0), "timeout": 60}


async def _effect(node: Node, id: str | None) -> str:
    log.effects[node.name].append(id)
    log.timeline.append((log.c.now, node.name, "begins"))
    if node.name in log.given:
        log.violations.append(("step-repeated", node.name))
    if (run := current_run()) is not None:
        run.emit(ITEMS[0])
    await asyncio.sleep(node.seconds if node.kind in ("function", "flaky", "once") else node.seconds / 10)
    log.timeline.append((log.c.now, node.name, "ends"))
    if node.fails or (node.kind == "flaky" and len(log.effects[node.name]) == 1):
        raise Declined(node.name)
    if run is not None:
        run.emit(ITEMS[1])
    return node.name


def _names(error: BaseException) -> list[str]:
    if isinstance(error, BaseExceptionGroup):
        parts: tuple[BaseException, ...] = error.exceptions  # pyright: ignore[reportUnknownMemberType, reportUnknownVariableType]
        return [name for part in parts for name in _names(part)]
    return [f"Declined {error}" if isinstance(error, Declined) else type(error).__name__]


def _quiet[T](task: asyncio.Task[T]) -> asyncio.Task[T]:
    """Keep asyncio from logging the exception of a task that nobody awaits."""
    task.add_done_callback(lambda _: task.cancelled() or task.exception())
    return task


@dataclass
class Player:
    """One task of one pass."""

    flow: Flow
    trace: Trace
    is_released: bool
    knows_of_cancellation: bool = False

    def see(self, node: Node, what: object) -> None:
        self.trace.seen.append((node.name, str(what)))

    def branch(self, node: Node) -> Coroutine[Any, Any, str]:
        return replace(self).play(node)

    def task(self, node: Node) -> asyncio.Task[str]:
        return _quiet(asyncio.ensure_future(self.branch(node)))

    async def play(self, node: Node) -> str:
        try:
            self.see(node, await getattr(self, node.kind.replace(" ", "_") + "_", self.step)(node))
        except (Exception, asyncio.CancelledError) as error:
            self.knows_of_cancellation |= not {"RunCancelled", "CancelledError"}.isdisjoint(_names(error))
            self.see(node, _names(error))
            raise
        return node.name

    # ---- steps -----------------------------------------------------------------------------------

    async def step(self, node: Node) -> object:
        flow, context, name, once = self.flow, self.flow.context, node.name, node.kind.startswith("once")

        async def begin(_name: str = name) -> str:
            self.trace.acted_on = len(self.trace.seen)
            if context.key in log.cancelled and not self.knows_of_cancellation:
                log.violations.append(("step-after-cancel", name))
            return await _effect(node, context.message_id)

        if node.release == ("add" if self.is_released else "drop"):
            try:
                await context.step(f"before {name}", asyncio.sleep, node.seconds)
            except RunCancelled:
                if name in log.effects and self.trace.diverted_at is None:
                    self.trace.diverted_at = len(self.trace.seen)
                raise
            except asyncio.CancelledError:
                log.cancelled_in_front.add(name)
                raise
        label = node.label or name
        serial = 0 if node.has_fixed_arguments else id(self.trace)
        if node.kind.endswith("method"):
            lent = [name]
            result: object = await context.step(label, flow._mark, begin, lent, once=once), lent
        elif node.kind == "plain ask":
            result = await context.step(label, context.ref(Plain, name).call, name)
        elif node.kind.endswith("ask"):
            register = context.ref(SharedRegister if node.seconds else Register, name.partition(".")[0])
            result = await context.step(label, register.mark, name, serial, once=once)
        elif node.kind == "read":
            result = await context.step(label, context.read, context.ref(Register, f"empty {name}"))
        else:
            result = await context.step(label, begin, name, **_policy(node))
        if not is_look_ahead():
            log.given.add(name)
        return result

    async def child_(self, node: Node) -> str:
        context = self.flow.context
        cls = Saga if isinstance(self.flow, Saga) else Flow
        return await context.step(node.name, context.ref(cls, node.name).run, node.name, id(self.trace))

    async def sleep_(self, node: Node) -> None:
        await self.flow.context.sleep(node.seconds, name=node.name)

    async def pause_(self, node: Node) -> None:
        await asyncio.sleep(node.seconds)

    async def until_(self, node: Node) -> object:
        def has_signal() -> bool:
            log.waiting_since.setdefault(node.name, log.c.now)
            return self.flow.state.signal == node.name

        found = await self.flow.context.until(has_signal, node.seconds, name=node.name)
        if node.name in log.signalled and not is_look_ahead() and not found:
            log.violations.append(("signal-missed", node.name))
        return found

    # ---- around one part -------------------------------------------------------------------------

    async def sequence_(self, node: Node) -> None:
        for part in node.parts:
            await self.play(part)

    async def try_(self, node: Node) -> None:
        try:
            await self.play(node.parts[0])
        except Exception:
            with contextlib.suppress(Declined):
                await self.play(node.parts[1])

    async def finally_(self, node: Node) -> None:
        try:
            await self.play(node.parts[0])
        finally:
            await self.play(node.parts[1])

    async def compensate_(self, node: Node) -> None:
        self.trace.unfinished.add(node.name)
        try:
            await self.play(node.parts[0])
        except* RunCancelled:
            await self._undo(node)
            raise
        self.trace.unfinished.remove(node.name)

    async def clean_up_(self, node: Node) -> None:
        """Compensate in a `finally`, instead of an `except`."""
        self.trace.unfinished.add(node.name)
        try:
            await self.play(node.parts[0])
            self.trace.unfinished.remove(node.name)
        finally:
            if (error := sys.exception()) is not None and "RunCancelled" in _names(error):
                await self._undo(node)

    async def _undo(self, node: Node) -> None:
        log.compensating.add(node.name)
        await self.play(node.parts[1])
        log.compensated.add(node.name)

    async def timeout_(self, node: Node) -> None:
        async with asyncio.timeout(node.seconds):
            await self.play(node.parts[0])

    async def wait_for_(self, node: Node) -> None:
        await asyncio.wait_for(self.task(node.parts[0]), node.seconds)

    async def wait_a_while_(self, node: Node) -> bool:
        done, _ = await asyncio.wait([task := self.task(node.parts[0])], timeout=node.seconds)
        self.see(node, bool(done))
        return bool(await task)

    async def lock_(self, node: Node) -> None:
        async with self.flow.context.lock(node.name):
            await self.play(node.parts[0])

    async def slot_(self, node: Node) -> None:
        async with self.flow.context.semaphore("rivals", SLOTS):
            await self.sequence_(node)

    async def limiter_(self, node: Node) -> None:
        async with self.flow.context.limiter("workflows", 5, 1.0):
            await self.play(node.parts[0])

    # ---- side by side ----------------------------------------------------------------------------

    async def gather_(self, node: Node) -> object:
        return await asyncio.gather(*map(self.branch, node.parts))

    async def gather_all_(self, node: Node) -> object:
        outcomes = await asyncio.gather(*map(self.branch, node.parts), return_exceptions=True)
        return [one if isinstance(one, str) else _names(one) for one in outcomes]

    async def nested_gather_(self, node: Node) -> object:
        gathered: Awaitable[object] = self.branch(node.parts[0])
        for _ in range(6):  # callbacks alone lead from the innermost to the outermost
            gathered = cast("Awaitable[object]", asyncio.gather(gathered))
        return await asyncio.gather(gathered, *map(self.branch, node.parts[1:]))

    async def race_on_(self, node: Node) -> object:
        """Take the first, and let the others go on."""
        return await self.race_(node, cancels=False)

    async def race_(self, node: Node, *, cancels: bool = True) -> object:
        tasks = list(map(self.task, node.parts))
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        self.see(node, [task.done() for task in tasks])
        winner = next(task for task in tasks if task.done())
        for task in tasks if cancels else ():
            task.cancel()
        return winner.result()

    async def as_completed_(self, node: Node) -> object:
        return [await one for one in asyncio.as_completed(list(map(self.task, node.parts)))]

    async def group_(self, node: Node) -> None:
        async with asyncio.TaskGroup() as group:
            for part in node.parts[1:]:
                group.create_task(self.branch(part))
            await self.play(node.parts[0])

    async def semaphore_(self, node: Node) -> object:
        slots = asyncio.Semaphore(2 if len(node.parts) > 2 else 1)

        async def limited(player: Player, part: Node) -> str:
            async with slots:
                return await player.play(part)

        return await asyncio.gather(*(limited(replace(self), part) for part in node.parts))

    # ---- tasks that wait for each other ----------------------------------------------------------

    async def pool_(self, node: Node) -> None:
        """Two workers take the parts from a queue. If both end with a cancellation, nothing ends the `join`."""
        queue: asyncio.Queue[Node] = asyncio.Queue()
        for part in node.parts:
            queue.put_nowait(part)

        async def work() -> None:
            player = replace(self)
            while True:
                part = await queue.get()
                try:
                    await player.play(part)
                except Exception as error:
                    if "RunCancelled" in _names(error):
                        raise
                finally:
                    queue.task_done()

        workers = [_quiet(asyncio.ensure_future(work())) for _ in range(2)]
        try:
            await queue.join()
        finally:
            for worker in workers:
                worker.cancel()

    async def relay_(self, node: Node) -> None:
        """The first part sets an event, for which the others wait. If it is cancelled, nothing sets that."""
        is_ready = asyncio.Event()

        async def first(player: Player, part: Node) -> None:
            try:
                await player.play(part)
            except Exception as error:
                if "RunCancelled" in _names(error):
                    raise
            is_ready.set()

        async def later(player: Player, part: Node) -> None:
            await is_ready.wait()
            await player.play(part)

        works = [first(replace(self), node.parts[0]), *(later(replace(self), part) for part in node.parts[1:])]
        tasks = [_quiet(asyncio.ensure_future(work)) for work in works]
        await asyncio.wait(tasks)
        for task in tasks:
            task.result()

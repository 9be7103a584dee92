"""Each kind of work that a node does, with each way in which it can end.

A kind is a function that does the work once, for a number that it has not had before. Nothing here makes a cycle of its
own: no exception is kept in a variable, and no actor keeps one of its methods.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator
from dataclasses import dataclass
from typing import Any

from ringcast import (
    TEMPORARY,
    Actor,
    ActorStopped,
    After,
    Backoff,
    CallTimeout,
    ChildSpec,
    DurableActor,
    Every,
    Node,
    RunCancelled,
    Supervisor,
    handler,
    index,
    job,
    props,
    retry,
    start,
    stored_list,
    task,
    tell,
    using,
)

Work = Callable[[Node, int], Awaitable[None]]

KINDS: dict[str, Work] = {}

IDLE_AFTER = 3.0
"""It exceeds the time for which an actor keeps its unused workflows, so those go first."""

MOMENT = 0.05
"""Seconds after which a caller gives up."""

LONG = 0.5
"""Seconds that work takes if its caller is to give up."""

SHORT_PAUSES = Backoff(first=0.01)


class Refused(Exception):
    pass


class Broken(Exception):
    pass


def kind(work: Work) -> Work:
    KINDS[work.__name__] = work
    return work


def active_actors(node: Node) -> list[str]:
    """Return the names of the actors of these tests that a node has in memory."""
    return [cell.name for cell in node._host.cells() if cell.actor_class.actor.options.idle_after == IDLE_AFTER]


@contextlib.contextmanager
def raising(expected: type[BaseException]) -> Generator[None]:
    """Like `pytest.raises`, whose result would form a cycle with the caller's frame."""
    with contextlib.suppress(expected):
        yield
        raise AssertionError(f"it did not raise {expected.__name__}")


async def cancel_soon(work: Coroutine[Any, Any, object]) -> None:
    running = asyncio.create_task(work)
    await asyncio.sleep(MOMENT)
    assert running.cancel()
    await asyncio.wait([running])


@task
async def refuse() -> None:
    await asyncio.sleep(0)
    raise Refused


async def drain(items: AsyncIterator[object]) -> None:
    async for _ in items:
        pass


# ---- calls and streams, of plain and of durable actors -----------------------------------------------


class Plain(Actor, name="garbage.Plain", idle_after=IDLE_AFTER, restart_on=(Broken,)):
    async def answer(self) -> None:
        pass

    async def wait(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @handler(cancellable=True)
    async def wait_until_cancelled(self) -> None:
        await asyncio.Event().wait()

    async def refuse_at_once(self) -> None:
        raise Refused

    async def refuse(self) -> None:
        await refuse()

    async def break_down(self) -> None:
        raise Broken

    async def pass_on(self) -> None:
        await self.context.ref(Plain, f"behind {self.context.key}").refuse()

    @handler(timeout=MOMENT)
    async def overrun(self) -> None:
        await asyncio.sleep(LONG)

    @handler(read_only=True)
    async def read(self, *, fails: bool) -> None:
        await (refuse() if fails else asyncio.sleep(0))

    @handler(background=True)
    async def take_turn(self, seconds: float, *, fails: bool) -> None:
        async with self.context.turn():
            await (refuse() if fails else asyncio.sleep(seconds))

    @handler(read_only=True)
    async def count(self, pause: float = 0.0, *, fails: bool = False) -> AsyncIterator[int]:
        yield 1
        await (refuse() if fails else asyncio.sleep(pause))
        yield 2

    async def start_task(self) -> None:
        self.context.create_task(asyncio.sleep(MOMENT))


class Durable(DurableActor[int], Plain, name="garbage.Durable", idle_after=IDLE_AFTER, restart_on=(Broken,)):
    async def answer(self) -> None:
        self.state += 1


class Hooked(Durable, name="garbage.Hooked", idle_after=IDLE_AFTER, restart_on=(Broken,)):
    async def on_start(self) -> None:
        self.first_state = self.state

    async def on_stop(self, reason: str) -> None:
        self.state += 1


def call_kind(work: Callable[[Plain], Awaitable[None]]) -> None:
    """Add a kind of call, for each kind of actor."""

    async def for_each_class(node: Node, number: int) -> None:
        for cls in (Plain, Durable, Hooked):
            await work(node.ref(cls, number))

    KINDS[work.__name__] = for_each_class


@call_kind
async def ask(actor: Plain) -> None:
    await actor.answer()
    await actor.wait(0)
    await actor.read(fails=False)
    await asyncio.gather(*(actor.answer() for _ in range(3)))


@call_kind
async def told_message(actor: Plain) -> None:
    await tell(actor.answer)
    await tell(actor.wait, 0)


@call_kind
async def failed_tell(actor: Plain) -> None:
    await tell(actor.refuse)


@call_kind
async def failed_ask(actor: Plain) -> None:
    for call in (actor.refuse_at_once, actor.refuse, actor.pass_on):
        with raising(Refused):
            await call()
    with raising(Refused):
        await actor.read(fails=True)
    with raising(Refused):
        await retry(actor.refuse)


@call_kind
async def failed_actor(actor: Plain) -> None:
    with raising(Broken):
        await actor.break_down()
    await actor.answer()


@call_kind
async def timed_out_ask(actor: Plain) -> None:
    with raising(CallTimeout):
        await using(actor, timeout=MOMENT).wait(LONG)
    with raising(CallTimeout):
        await actor.overrun()


@call_kind
async def cancelled_ask(actor: Plain) -> None:
    await cancel_soon(actor.wait(LONG))
    await cancel_soon(actor.wait_until_cancelled())


@call_kind
async def repeated_ask(actor: Plain) -> None:
    for _ in range(2):
        await using(actor, idempotency_key="succeeds").answer()
        with raising(Refused):
            await using(actor, idempotency_key="fails").refuse()


@call_kind
async def turn_block(actor: Plain) -> None:
    await actor.take_turn(0, fails=False)
    with raising(Refused):
        await actor.take_turn(0, fails=True)
    await cancel_soon(actor.take_turn(LONG, fails=False))


@call_kind
async def task_of_an_actor(actor: Plain) -> None:
    await actor.start_task()


@call_kind
async def stream(actor: Plain) -> None:
    await drain(actor.count())


@call_kind
async def failed_stream(actor: Plain) -> None:
    with raising(Refused):
        await drain(actor.count(fails=True))


@call_kind
async def cancelled_stream(actor: Plain) -> None:
    await cancel_soon(drain(actor.count(LONG)))
    async for _ in actor.count(LONG):
        break


@call_kind
async def timed_out_stream(actor: Plain) -> None:
    with raising(CallTimeout):
        await drain(using(actor, timeout=MOMENT).count(LONG))


# ---- spawned actors ----------------------------------------------------------------------------------


class Unstartable(Actor, name="garbage.Unstartable", idle_after=IDLE_AFTER):
    async def on_start(self) -> None:
        await refuse()

    async def answer(self) -> None:
        pass


class Family(Supervisor, name="garbage.Family"):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Plain), name="child")]


@kind
async def lookup_by_parent(node: Node, number: int) -> None:
    parent = await node.spawn(props(Family), name=f"family-{number}")
    child = await node.lookup(Plain, "child", parent=parent)
    assert child is not None
    await child.answer()
    assert await node.lookup(Plain, "stranger", parent=f"/family-{number}") is None
    await node.stop(parent)
    assert await node.lookup(Plain, "child", parent=parent) is None


@kind
async def spawn(node: Node, number: int) -> None:
    for cls in (Plain, Durable):
        child = await node.spawn(props(cls), name=f"{cls.__name__}-{number}")
        await child.answer()
        await node.stop(child)


class Tidy(Plain, name="garbage.Tidy"):
    async def on_start(self) -> None:
        await self.context.enter(asyncio.TaskGroup())

    async def on_stop(self, reason: str) -> None:
        pass


@kind
async def temporary_spawn(node: Node, number: int) -> None:
    for cls in (Plain, Tidy):
        child = await node.spawn(props(cls), restart=TEMPORARY)
        await child.answer()
        await node.stop(child)
    with raising(ActorStopped):
        await (await node.spawn(props(Unstartable), restart=TEMPORARY)).answer()


@kind
async def restarted_spawn(node: Node, number: int) -> None:
    child = await node.spawn(props(Plain))
    with raising(Broken):
        await child.break_down()
    await child.answer()
    await node.stop(child)


@kind
async def spawn_stopped_in_a_turn(node: Node, number: int) -> None:
    child = await node.spawn(props(Plain))
    await tell(child.wait, MOMENT)
    await node.stop(child)
    with raising(ActorStopped):
        await child.answer()


@kind
async def failed_start(node: Node, number: int) -> None:
    with raising(ActorStopped):
        await node.ref(Unstartable, number).answer()


# ---- the features of durable actors ------------------------------------------------------------------


@dataclass
class Balance:
    amount: int = 0


class Account(DurableActor[Balance], name="garbage.Account", idle_after=IDLE_AFTER):
    history = stored_list(str, followed=True)

    async def add(self) -> None:
        self.state.amount += 1

    async def note(self, line: str) -> None:
        await self.history.append(line)

    async def plan(self, seconds: float) -> None:
        await self.context.remind("once", After(seconds), self.add)

    async def plan_failure(self) -> None:
        await self.context.remind("failing", Every(MOMENT), self.fail_once)

    async def fail_once(self) -> None:
        if not hasattr(self, "has_failed"):
            self.has_failed = True
            raise Refused
        await self.context.forget("failing")

    async def pass_on(self, *, fails_once: bool) -> None:
        target = self.context.ref(Account, f"behind {self.context.key}")
        await self.context.send(target.fail_once if fails_once else target.add)

    async def total(self, balances: list[Balance]) -> int:
        return sum(balance.amount for balance in balances)

    async def listen(self) -> None:
        await self.context.subscribe(self.context.topic(f"lines of {self.context.key}", str), self.note)

    async def close(self) -> None:
        await self.context.delete_state()


class Listed(Account, name="garbage.Listed", idle_after=IDLE_AFTER):
    by_amount = index(lambda state: state.amount)


class Expiring(Account, name="garbage.Expiring", idle_after=IDLE_AFTER, expire_after=3600):
    pass


@kind
async def reminder(node: Node, number: int) -> None:
    await node.ref(Account, number).plan(MOMENT)


@kind
async def pending_reminder(node: Node, number: int) -> None:
    await node.ref(Account, number).plan(86_400)


@kind
async def failed_reminder(node: Node, number: int) -> None:
    await node.ref(Account, number).plan_failure()


@kind
async def sent_message(node: Node, number: int) -> None:
    await node.ref(Account, number).pass_on(fails_once=False)


@kind
async def failed_sent_message(node: Node, number: int) -> None:
    await node.ref(Account, number).pass_on(fails_once=True)


@kind
async def subscription(node: Node, number: int) -> None:
    account = node.ref(Account, f"listener {number}")
    await account.listen()
    await node.topic(f"lines of listener {number}", str).publish("paid")
    assert await node.erase(account)


@kind
async def ask_with_many_records(node: Node, number: int) -> None:
    assert await node.ref(Account, number).total([Balance(1) for _ in range(100)]) == 100


@kind
async def collection_index_and_expiry(node: Node, number: int) -> None:
    for cls in (Account, Listed, Expiring):
        await node.ref(cls, number).add()
        await node.ref(cls, number).note("paid")


@kind
async def deletion_and_erasure(node: Node, number: int) -> None:
    account = node.ref(Listed, number)
    await account.note("paid")
    await account.close()
    await account.plan(86_400)
    assert await node.erase(account)


# ---- workflows ---------------------------------------------------------------------------------------


class Order(DurableActor[int], name="garbage.Order", idle_after=IDLE_AFTER):
    async def book(self) -> None:
        self.state += 1

    async def refuse(self) -> None:
        await refuse()

    @handler(resumable=True)
    async def place(self) -> None:
        await self.context.step("method", self.book)
        await self.context.step("function", asyncio.sleep, 0)
        await self.context.step("call", self.context.ref(Plain, self.context.key).answer)

    @handler(resumable=True)
    async def place_together(self) -> None:
        await asyncio.gather(*(self.context.step(f"book {number}", self.book) for number in range(2)))

    @handler(resumable=True)
    async def nap(self, seconds: float) -> None:
        await self.context.sleep(seconds, name="nap")

    @handler(resumable=True)
    async def await_booking(self, seconds: float) -> None:
        await self.context.until(lambda: self.state > 0, timeout=seconds, name="booked")

    @handler(resumable=True)
    async def fail(self, where: str) -> None:
        if where == "method":
            await self.context.step("refuse", self.refuse)
        elif where == "function":
            await self.context.step("refuse", refuse)
        raise Refused

    @handler(resumable=True)
    async def fail_together(self) -> None:
        await asyncio.gather(self.context.step("book", self.book), self.context.step("refuse", refuse))

    @handler(resumable=True)
    async def repeat(self, times: int) -> None:
        await self.context.step("book", self.book)
        if times > 1:
            await self.context.continue_as_new(times - 1)

    @handler(resumable=True)
    async def overrun(self) -> None:
        async with asyncio.timeout(MOMENT):
            await self.context.step("wait", asyncio.sleep, LONG)

    @handler(resumable=True)
    async def delegate(self, seconds: float) -> None:
        await self.context.step("child", self.context.ref(Order, f"child of {self.context.key}").nap, seconds)

    @handler(resumable=True, concurrency=1)
    async def queue_up(self) -> None:
        await self.context.step("book", self.book)


@kind
async def workflow(node: Node, number: int) -> None:
    order = node.ref(Order, number)
    await order.place()
    await order.place_together()
    await using(order, idempotency_key="once").place()


@kind
async def workflow_with_a_handle(node: Node, number: int) -> None:
    run = await start(node.ref(Order, number).place)
    await drain(run.follow())
    await run.result()


@kind
async def sleeping_workflow(node: Node, number: int) -> None:
    await node.ref(Order, number).nap(MOMENT)


@kind
async def workflow_that_leaves_memory(node: Node, number: int) -> None:
    await start(node.ref(Order, number).nap, 86_400)


@kind
async def waiting_workflow(node: Node, number: int) -> None:
    order = node.ref(Order, number)
    run = await start(order.await_booking, 3600)
    await order.book()
    await run.result()


@kind
async def child_workflow(node: Node, number: int) -> None:
    await node.ref(Order, number).delegate(MOMENT)


@kind
async def queued_workflow(node: Node, number: int) -> None:
    await node.ref(Order, number).queue_up()


@kind
async def failed_workflow(node: Node, number: int) -> None:
    for where in ("method", "function", "handler"):
        with raising(Refused):
            await node.ref(Order, number).fail(where)
    with raising(Refused):
        await node.ref(Order, number).fail_together()


@kind
async def continued_workflow(node: Node, number: int) -> None:
    await node.ref(Order, number).repeat(3)


@kind
async def workflow_that_fails_unheard(node: Node, number: int) -> None:
    await tell(node.ref(Order, number).fail, "function")


@kind
async def cancelled_workflow(node: Node, number: int) -> None:
    for force in (False, True):
        run = await start(node.ref(Order, number).nap, 3600)
        await run.cancel(force=force)
        with raising(RunCancelled):
            await run.result()


@kind
async def timed_out_workflow(node: Node, number: int) -> None:
    order = node.ref(Order, number)
    with raising(TimeoutError):
        await order.overrun()
    with raising(CallTimeout):
        await using(order, timeout=MOMENT).nap(LONG)
    with contextlib.suppress(TimeoutError):
        await order.await_booking(MOMENT)


# ---- jobs and tasks ----------------------------------------------------------------------------------


@job(name="garbage.pause")
async def pause(seconds: float) -> None:
    await asyncio.sleep(seconds)


@job(name="garbage.refusing", tries=2, backoff=SHORT_PAUSES)
async def refusing() -> None:
    await refuse()


@job(name="garbage.overrunning", timeout=MOMENT, tries=2, backoff=SHORT_PAUSES)
async def overrunning() -> None:
    await asyncio.sleep(LONG)


@kind
async def finished_job(node: Node, number: int) -> None:
    for seconds in (0, 3 * LONG):  # A job that takes long gets an actor.
        await (await node.enqueue(pause, seconds)).result()


@kind
async def failed_job(node: Node, number: int) -> None:
    with raising(Refused):
        await (await node.enqueue(refusing)).result()


@kind
async def cancelled_job(node: Node, number: int) -> None:
    run = await node.enqueue(pause, 3600)
    await asyncio.sleep(MOMENT)
    await run.cancel()
    with raising(RunCancelled):
        await run.result()


@kind
async def timed_out_job(node: Node, number: int) -> None:
    with raising(CallTimeout):
        await (await node.enqueue(overrunning)).result()


@task
async def wait(seconds: float) -> None:
    await asyncio.sleep(seconds)


@task
async def refuse_item(item: int) -> None:
    await refuse()


@kind
async def finished_task(node: Node, number: int) -> None:
    await node.submit(wait, 0)
    await node.map(wait, [0, 0])


@kind
async def failed_task(node: Node, number: int) -> None:
    with raising(Refused):
        await node.submit(refuse)
    with raising(Refused):
        await node.map(refuse_item, [1, 2])


@kind
async def cancelled_task(node: Node, number: int) -> None:
    async def submit() -> None:
        await node.submit(wait, LONG)

    await cancel_soon(submit())


@kind
async def timed_out_task(node: Node, number: int) -> None:
    with raising(CallTimeout):
        await node.tasks(timeout=MOMENT, retries=0).submit(wait, LONG)


# ---- followers and presence --------------------------------------------------------------------------


@kind
async def follower(node: Node, number: int) -> None:
    account = node.ref(Account, number)
    await account.note("first")
    async with node.follow(account, Account.history, last=1) as lines:
        assert await anext(lines) == "first"
        await account.note("second")
        assert await anext(lines) == "second"


@kind
async def cancelled_follower(node: Node, number: int) -> None:
    async def follow() -> None:
        async with node.follow(node.ref(Account, number), Account.history) as lines:
            await drain(lines)

    await cancel_soon(follow())
    with raising(TimeoutError):
        await asyncio.wait_for(follow(), MOMENT)


@kind
async def presence(node: Node, number: int) -> None:
    online = node.presence(f"room {number}", str)
    async with online.enter("ann"), online.subscribe() as inbox:
        await anext(inbox)


@kind
async def cancelled_presence(node: Node, number: int) -> None:
    async def stay(*, fails: bool) -> None:
        online = node.presence(f"room {number}", str)
        async with online.enter("ann"), online.subscribe() as inbox:
            await (refuse() if fails else drain(inbox))

    await cancel_soon(stay(fails=False))
    with raising(TimeoutError):
        await asyncio.wait_for(stay(fails=False), MOMENT)
    with raising(Refused):
        await stay(fails=True)

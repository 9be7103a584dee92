"""`batched`: turns a call that takes a list into a function of one item.

Items gather only while nobody is free to run them, so an idle service adds no delay, and batches grow with the load. A
batch that is not full would only wait in a mailbox, where no further item could join it. A full one is sent ahead.

A batch belongs to none of its callers: it runs in a task of its own, in an empty context.
"""

import asyncio
import contextvars
import math
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from functools import partial
from typing import Any

from ringcast.errors import NOT_SENT, ConfigError, MailboxFull

from .ref import working_actors
from .turn import holding_back, refuse_between_steps
from .verbs import message_parts


def batched[T, R](
    call: Callable[[list[T]], Awaitable[Iterable[R]]], size: int = 32, concurrency: int = 4, *, max_waiting: int = 4096
) -> Callable[[T], Coroutine[Any, Any, R]]:
    """Return an async function of one item, whose concurrent calls are combined into calls of `call`.

    Example::

        embed = batched(pool.embed)  # `pool.embed` takes a list of texts, and returns a vector for each
        vector = await embed("green tea")

    It never waits in order to fill a batch. If `call` is a method of an actor's or a pool's ref, a batch stays open
    until it is full or an actor is free. If `call` raises, every caller in that batch gets the exception. A caller
    that is cancelled is left out, unless its batch has begun. A batch inherits neither the deadline nor the context
    variables of any caller, so use `asyncio.timeout` to limit the wait. Items are not copied while they wait.

    Args:
        call: Takes a list of items, and returns one result for each, in the same order.
        size: The maximum number of items in a batch.
        concurrency: The maximum number of unanswered batches. For a pool, use at least its number of actors. If `call`
            is your own function around one model, use 1.
        max_waiting: The number of items that may wait behind those batches. Further calls raise `MailboxFull`.

    Raises:
        ConfigError: If `call` is not callable, or a number is not a positive integer.
    """
    if not callable(call):
        raise ConfigError(f"batched({call!r:.100}): it takes an async function of a list, such as pool.embed")
    for option, value in (("size", size), ("concurrency", concurrency), ("max_waiting", max_waiting)):
        if type(value) is not int or value < 1:
            raise ConfigError(f"batched({option}={value!r:.100}): it takes a whole number, at least 1")

    takers = _takers_of(call)

    # A function at module level may serve several event loops. Each has an entry only while it has work.
    batchers: dict[asyncio.AbstractEventLoop, _Batcher[T, R]] = {}

    async def call_with_item(item: T) -> R:
        refuse_between_steps("a batched() function")
        shared_commit = holding_back()
        if shared_commit is not None:  # the item may reveal state that earlier turns have not saved yet
            await shared_commit.earlier_saved()
        loop = asyncio.get_running_loop()
        if loop not in batchers:
            batchers[loop] = _Batcher(call, takers, size, concurrency, max_waiting, on_idle=partial(batchers.pop, loop))
        return await batchers[loop].submit(item)

    return call_with_item


def _takers_of(call: object) -> Callable[[], float]:
    """Return a function that says how many calls of `call` can run at once; infinitely many if that is not known."""
    try:
        ref, message = message_parts(call, "batched")
    except TypeError:
        return lambda: math.inf
    if not message.may_begin or message.is_side or message.options.reentrant:  # several may run at once
        return lambda: math.inf
    return partial(working_actors, ref)


class _Batcher[T, R]:
    """The waiting items and running batches of one function on one event loop."""

    def __init__(
        self,
        call: Callable[[list[T]], Awaitable[Iterable[R]]],
        takers: Callable[[], float],
        size: int,
        concurrency: int,
        max_waiting: int,
        on_idle: Callable[[], object],
    ) -> None:
        self._call = call
        self._name: str = getattr(call, "__qualname__", type(call).__name__)
        self._takers = takers
        self._size = size
        self._concurrency = concurrency
        self._max_waiting = max_waiting
        self._on_idle = on_idle
        self._loop = asyncio.get_running_loop()
        self._waiting: OrderedDict[asyncio.Future[R], T] = OrderedDict()
        """The items that are in no batch yet, each under the future that its caller awaits."""
        self._tasks: set[asyncio.Task[None]] = set()
        """A task for each batch. It takes its items when it begins, so calls of one loop iteration share a batch."""
        self._begun: set[asyncio.Task[Any] | None] = set()
        """The tasks whose batches have begun."""

    async def submit(self, item: T) -> R:
        room_in_batches = (self._concurrency - len(self._begun)) * self._size
        if len(self._waiting) >= self._max_waiting + room_in_batches:
            raise MailboxFull(
                f"batched({self._name}) is overloaded: {self._max_waiting} items already wait for a batch; "
                "reduce the load, add actors and raise concurrency=, or raise max_waiting=",
                certainty=NOT_SENT,
            )
        result: asyncio.Future[R] = self._loop.create_future()
        self._waiting[result] = item
        self._add_task_if_needed()
        try:
            return await result
        finally:
            self._waiting.pop(result, None)
            del result  # its exception refers to this frame, and the cycle would keep a failed batch's memory

    def _add_task_if_needed(self) -> None:
        batches = len(self._tasks)
        items_left = len(self._waiting) - (batches - len(self._begun)) * self._size
        if items_left <= 0 or batches >= self._concurrency:
            return
        if not batches or items_left >= self._size or batches < self._takers():
            # From an empty context, or the task would belong to the calling actor, and end with it.
            contextvars.Context().run(self._add_task)

    def _add_task(self) -> None:
        task = asyncio.Task(self._run_batch(), loop=self._loop)  # not by the loop's factory, which may be eager
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self._begun.discard(task)
        # When the loop shuts down, all callers are cancelled, and no further task may be started for them.
        while self._waiting and next(iter(self._waiting)).cancelled():
            self._waiting.popitem(last=False)
        self._add_task_if_needed()
        if not self._tasks:
            self._on_idle()

    async def _run_batch(self) -> None:
        self._begun.add(asyncio.current_task())
        batch = self._take_batch()
        if not batch:
            return
        try:
            self._answer(batch, await self._call(list(batch.values())))
        except Exception as error:
            self._fail(batch, error)
        finally:
            while batch:  # emptied, because an exception's traceback keeps this frame
                batch.popitem()[0].cancel()  # has an effect only if this task was cancelled

    def _take_batch(self) -> dict[asyncio.Future[R], T]:
        batch: dict[asyncio.Future[R], T] = {}
        while self._waiting and len(batch) < self._size:
            result, item = self._waiting.popitem(last=False)
            if not result.cancelled():
                batch[result] = item
        return batch

    def _answer(self, batch: dict[asyncio.Future[R], T], returned: Iterable[R] | None) -> None:
        # With a matching length, callers would silently get a key, a character, or the result of another caller.
        kind = type(returned).__name__
        if returned is None or isinstance(returned, Mapping | set | frozenset | str):
            raise TypeError(f"batched({self._name}) got a {kind}: return a list with one result for each item")
        values = list(returned)
        if len(values) != len(batch):
            raise ValueError(
                f"batched({self._name}) got {len(values)} results for {len(batch)} items: return one for each item"
            )
        for result, value in zip(batch, values, strict=True):
            if not result.done():
                result.set_result(value)

    def _fail(self, batch: dict[asyncio.Future[R], T], error: Exception) -> None:
        for result in batch:
            if not result.done():
                result.set_exception(error)

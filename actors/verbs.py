"""Operations on refs. They are functions rather than methods, so that they cannot collide with message names.

Pickled code refers to these functions by the path of this module, also between releases, so the path must stay.
"""

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from contextvars import copy_context
from types import MethodType
from typing import Any, Concatenate, cast

from ringcast._timing.yielding import gather_in_batches
from ringcast.errors import ConfigError

from .actor import Actor, ActorType
from .messages import HOOKS, Message
from .method_names import message_name
from .ref import ActorRef, CallOptions, checked_timeout, require_ref
from .turn import current_turn, holding_back, new_chain, refuse_between_steps

_NO_OPTIONS = CallOptions()

_UNPACED_TARGETS = 32
"""A `broadcast` to so few actors is sent at once, even with ``NodeConfig(pace_tells=True)``."""


def message_parts(method: object, function_name: str) -> tuple[ActorRef, Message]:
    """Return the ref and the message behind a bound method of a ref.

    Raises:
        TypeError: If `method` is anything else; the message shows how to call `function_name`.
    """
    owner = getattr(method, "__self__", None)
    message: Message | None = getattr(method, "__ringcast_message__", None)
    if isinstance(method, MethodType) and isinstance(owner, ActorRef) and message is not None:
        return owner, message
    if isinstance(owner, Actor):
        name: str = getattr(method, "__name__", "…")
        if name.startswith("_") or name in HOOKS:
            raise TypeError(
                f"{function_name} takes a message, and {name} is none of the actor's handlers: "
                "add a public `async def` that calls it"
            )
        raise TypeError(f"{function_name} takes a message of a ref; inside an actor use self.context.me.{name}")
    if asyncio.iscoroutine(method):
        method.close()
        raise TypeError(f"{function_name} takes the method and its arguments, uncalled: {function_name}(ref.add, 1)")
    raise TypeError(f"{function_name} takes a message of a ref, such as {function_name}(ref.add, 1), not {method!r}")


async def tell[**P](method: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs) -> None:
    """Send a one-way message: ``await tell(counter.add, 1)``.

    Delivery is at most once. Returns when flow control has accepted the message, without waiting for the handler. An
    exception in the handler fails the receiving actor.

    Raises:
        MailboxFull: If the mailbox had no room before the timeout.
        Unreachable: If no node hosting the actor could be reached before the timeout.
        CodecError: If an argument cannot be serialized.
    """
    try:  # `message_parts`, inlined for the common case
        ref: ActorRef = method.__self__  # type: ignore[attr-defined]
        message: Message = method.__ringcast_message__  # type: ignore[attr-defined]
    except AttributeError:
        ref, message = message_parts(method, "tell")
    if message.streams:
        raise TypeError(f"{message.name} streams its reply, and tell cannot receive one: iterate over it")
    waiting = ref._caller.tell(ref, message, args, kwargs)
    if waiting is not None:
        await waiting


def using[T](
    ref: T,
    *,
    timeout: float | None = None,
    detached: bool | None = None,
    idempotency_key: str | None = None,
) -> T:
    """Return a copy of a ref with call options: ``await using(cart, timeout=2).total()``.

    Options that are omitted keep the value that they have on `ref`.

    Args:
        ref: The ref to copy.
        timeout: Seconds a call may take. For `tell`, this includes the time until the message is handled.
        detached: If true, calls do not inherit the current turn's deadline and call chain.
        idempotency_key: A retry with the same key gets the first reply without running the handler again. Not supported
            for `tell` and streams, which have no single reply.

    Raises:
        ConfigError: If `timeout` is not a positive number, or the key is not a str of at most 1,024 characters.
    """
    actor = require_ref(ref, "using")
    asked = (timeout, detached, idempotency_key)
    last = actor._using
    if last is not None and last[0] == asked:  # `using(ref, timeout=5).add(1)` in a loop keeps its route
        return cast(T, last[1])
    limit = checked_timeout(timeout)
    if idempotency_key is not None and (not isinstance(idempotency_key, str) or len(idempotency_key) > 1024):
        raise ConfigError(f"using(idempotency_key={idempotency_key!r:.60}): it takes a str of at most 1,024 characters")
    before = actor._options or _NO_OPTIONS
    options = CallOptions(
        before.timeout if limit is None else limit,
        before.detached if detached is None else detached,
        before.idempotency_key if idempotency_key is None else idempotency_key,
    )
    copy = type(actor)(actor._caller, actor._type_name, actor._key, actor._node, options)
    copy._route = actor._route or (last and last[1]._route)
    actor._using = asked, copy
    return cast(T, copy)


def submit[**P, R](method: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> asyncio.Task[R]:
    """Send an ask immediately and return a task for its reply: ``task = submit(cart.total)``.

    The call does not inherit the current turn's deadline and call chain. Cancelling the task cancels the call.
    """
    ref, message = message_parts(method, "submit")
    if message.streams:
        raise TypeError(f"{message.name} streams its reply, and submit waits for one answer: iterate over it")
    refuse_between_steps("submit()", 'make the call a step: await step("name", ref.method, …)')
    context = copy_context()
    context.run(current_turn.set, None)
    context.run(new_chain.set, True)
    if (shared := holding_back()) is not None:

        async def later() -> R:
            await shared.earlier_saved()
            return await method(*args, **kwargs)

        return asyncio.get_running_loop().create_task(later(), context=context)
    caller = ref._caller
    call = context.run(caller.ask, ref, message, args, cast(dict[str, Any], kwargs))

    async def wait() -> R:
        if isinstance(call, tuple):
            return cast(R, call[0])
        try:
            return cast(R, await call)
        except asyncio.CancelledError:
            caller.abandon(call.number)
            raise

    task = asyncio.get_running_loop().create_task(wait(), context=context)

    def unstarted(task: asyncio.Task[R]) -> None:
        if task.cancelled() and not isinstance(call, tuple) and not call.done():  # cancelled before its first step
            caller.abandon(call.number)

    task.add_done_callback(unstarted)
    return task


async def broadcast[T, **P, R](
    refs: Iterable[T], method: Callable[Concatenate[T, P], Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
) -> list[R | Exception]:
    """Ask several actors the same message concurrently: ``await broadcast(refs, Cart.total)``.

    Returns:
        The replies in the order of `refs`. A failed call's exception is returned in place of its reply, and is
        truthy, so check each result with `isinstance`.
    """
    targets = [require_ref(ref, "broadcast") for ref in refs]
    classes = {target._actor_type for target in targets}
    if not classes and not hasattr(method, "func"):  # a partial has a name only in its class
        _broadcast_name(None, method)  # a wrong method is an error even without targets
    names = {actor: _broadcast_name(actor, method) for actor in classes}

    async def ask(target: ActorRef) -> R:
        return cast(R, await getattr(target, names[target._actor_type])(*args, **kwargs))

    # Of all callers, only the router of a node has this setting.
    if len(targets) > _UNPACED_TARGETS and getattr(targets[0]._caller, "pace_tells", False):
        replies = await gather_in_batches(ask, targets)
    else:
        replies = await asyncio.gather(*map(ask, targets), return_exceptions=True)
    return cast("list[R | Exception]", replies)


def _broadcast_name(actor: ActorType | None, method: object) -> str:
    name = message_name(actor, method)
    if name is None:
        raise TypeError(f"broadcast takes a message of the class, such as Cart.total, not {method!r}")
    message = None if actor is None else actor.messages.get(name)
    if inspect.isasyncgenfunction(method) or (message is not None and message.streams):
        raise TypeError(f"{name} streams its reply, and broadcast waits for one answer each: iterate over it")
    return name


@asynccontextmanager
async def watching(ref: object) -> AsyncIterator[asyncio.Future[str]]:
    """Watch an actor while the block runs: ``async with watching(ref) as ended: reason = await ended``.

    The future resolves to the reason when the actor has ended permanently, or immediately if it already has. Restarts
    and idle deactivation do not resolve it.
    """
    actor = require_ref(ref, "watching")
    ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()

    def notice(reason: str) -> None:
        if not ended.done():
            ended.set_result(reason)

    stop = await actor._caller.watch(actor, notice)
    try:
        yield ended
    finally:
        stop()
        ended.cancel()

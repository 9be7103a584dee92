"""Validates resumable handlers, prevents access to the state between steps, and provides `current_run`."""

from __future__ import annotations  # noqa: TID251 - It keeps the public signatures readable.

from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Unpack, cast, overload

from .concurrency import check_parameters
from .messages import HOOKS, LimitedRunOptions
from .methods import method_of
from .step_policy import StepKeywords
from .turn import BetweenSteps, running_turn

if TYPE_CHECKING:
    from .approvals import Decision
    from .context import Context


@dataclass(frozen=True, slots=True)
class CurrentRun:
    """The run of a workflow that the calling code belongs to; see `current_run`.

    Attributes:
        id: The id of its `RunHandle`: the idempotency key of its call, or else a random string.
        step_id: Inside a step, an id that is the same in each attempt, and so serves as an idempotency key. Otherwise
            None.
        try_number: Inside a step, the number of the current attempt, starting at 1. Otherwise None.
        context: The context of the run's actor, for refs to other actors.
    """

    id: str
    step_id: str | None
    try_number: int | None
    context: Context = field(repr=False, compare=False)

    @property
    def _context(self) -> Any:
        return self.context

    @property
    def cancellations(self) -> int:
        """Between steps, how often the run has been cancelled, even if the `RunCancelled` was swallowed."""
        return cast("int", running_workflow("cancellations").scheduler.tasks.cancellations)

    @contextmanager
    def self_contained(self) -> Generator[None]:
        """Declare between steps that the events and queues which the run's tasks wait for are the run's own.

        Inside the block, such a wait does not keep the run in memory. Use it around a library's loop of several tasks.
        """
        tasks = running_workflow("self_contained()").scheduler.tasks
        tasks.self_contained_blocks += 1
        try:
            yield
        finally:
            tasks.self_contained_blocks -= 1

    def numbered(self, name: str) -> str:
        """Between steps, return `name` the first time, and then ``name #2`` and so on, for steps whose names repeat."""
        counts: dict[str, int] = running_workflow("numbered()").counts
        count = counts[name] = counts.get(name, 0) + 1
        return name if count == 1 else f"{name} #{count}"

    @overload
    def step[*Ts, A](
        self, name: str, call: Callable[[*Ts], Awaitable[A]], /, *args: *Ts, **options: Unpack[StepKeywords]
    ) -> Coroutine[Any, Any, A]: ...
    @overload
    def step[*Ts, A](
        self, name: str, call: Callable[[*Ts], A], /, *args: *Ts, **options: Unpack[StepKeywords]
    ) -> Coroutine[Any, Any, A]: ...
    def step(  # type: ignore[misc]  # mypy cannot match `*args` to a TypeVarTuple
        self, name: str, call: Any, /, *args: Any, **options: Unpack[StepKeywords]
    ) -> Any:
        """Call a function, and record its outcome; see `Context.step`. Steps do not nest, so `step_id` must be None."""
        return self._context.step(name, call, *args, **options)

    def sleep(self, duration: float | timedelta, *, name: str) -> Coroutine[Any, Any, None]:
        """Wait for a time, between steps; see `Context.sleep`."""
        return cast("Coroutine[Any, Any, None]", self._context.sleep(duration, name=name))

    def until[A](
        self, condition: Callable[[], A], timeout: float | timedelta | None = None, *, name: str
    ) -> Coroutine[Any, Any, A | None]:
        """Wait for a condition on the actor's state, between steps; see `Context.until`."""
        return cast("Coroutine[Any, Any, A | None]", self._context.until(condition, timeout, name=name))

    def patched(self, name: str) -> Coroutine[Any, Any, bool]:
        """Return whether the run takes a changed piece of code, between steps; see `Context.patched`."""
        return cast("Coroutine[Any, Any, bool]", self._context.patched(name))

    def is_recorded(self, name: str) -> bool:
        """Return whether the run's history has a step of this name, between steps; see `Context.is_recorded`."""
        return cast("bool", self._context.is_recorded(name))

    def approval(
        self, name: str, request: object = None, *, timeout: float | timedelta | None = None, expose: bool = False
    ) -> Coroutine[Any, Any, Decision]:
        """Wait for a person's answer, between steps; see `Context.approval`."""
        waiting = self._context.approval(name, request, timeout=timeout, expose=expose)
        return cast("Coroutine[Any, Any, Decision]", waiting)

    def emit(self, item: object) -> None:
        """Send an item to the run's followers, inside a step; see `Context.emit`."""
        emit(item)


def running_workflow(what: str) -> Any:
    """Between steps, return the engine's `WorkflowApi`. Anywhere else, raise a `RuntimeError` that names `what`."""
    if type(turn := running_turn()) is not BetweenSteps:
        raise RuntimeError(
            f"current_run().{what} can be used only in the body of a workflow, between the steps; "
            "it was used inside a step or outside a workflow"
        )
    return turn.steps


def current_run() -> CurrentRun | None:
    """Return the workflow run that the calling code belongs to, or None. It is for code that has no ``self``."""
    if (turn := running_turn()) is None or getattr(reply_to := turn.envelope.reply_to, "run_id", None) is None:
        return None
    step_id = None if reply_to.try_number is None else reply_to.message_id
    context = getattr(turn.cell.actor, "context", None)
    return CurrentRun(reply_to.run_id, step_id, reply_to.try_number, cast("Context", context))


def emit(item: object) -> None:
    """See `Context.emit`."""
    if (turn := running_turn()) is None or (give := getattr(turn.envelope.reply_to, "emit", None)) is None:
        raise RuntimeError(
            "emit() was called outside a step of a resumable handler. Items are saved with a step's record, and the "
            'code between steps runs again after a crash: emit inside a step, as in step("note", context.emit, item)'
        )
    give(item)


class GuardedState:
    """The attribute ``state`` of a class that has a resumable handler."""

    def __get__(self, actor: Any, owner: type | None = None) -> Any:
        """Return the state."""
        if actor is None:
            return self
        _check(actor)
        try:
            return actor.__dict__["state"]
        except KeyError:
            raise AttributeError(
                f"this {type(actor).__qualname__} has no state: no node has started it. "
                "Get the actor with node.ref(…) instead of calling its class"
            ) from None

    def __set__(self, actor: Any, state: Any) -> None:
        """Replace the state."""
        _check(actor)
        if (turn := running_turn()) is not None and turn.cell.actor is actor and turn.cell.is_in_plain_step():
            raise RuntimeError(
                f"a step of {turn.cell.name} changes self.state outside a turn, so that could not be rolled back, and "
                f'may happen twice: pass the method itself, as in step("name", self._method, …), without a lambda'
            )
        actor.__dict__["state"] = state


def _check(actor: object) -> None:
    if type(turn := running_turn()) is BetweenSteps and turn.cell.actor is actor:
        raise turn.refusal(
            "self.state",
            'use it in a method, and call that as a step: await step("name", self._method). To wait for the state, '
            "pass a function: until(lambda: self.state, …)",
        )


def prepare_resumable(cls: type[Any]) -> None:
    """Guard the state of an actor class that has resumable handlers. Raise `TypeError` for one that cannot be."""
    has_any = False
    for name, value in {name: value for base in reversed(cls.__mro__) for name, value in vars(base).items()}.items():
        method = None if name.startswith("__") else method_of(name, value)
        if method is None or not method.options.resumable:
            continue
        has_any = True
        where = f"{cls.__qualname__}.{name} is resumable"
        if not cls.__is_durable__:
            raise TypeError(f"{where}, and its steps are saved with a state: make the class a DurableActor[…]")
        if name.startswith("_") or name in HOOKS:
            raise TypeError(
                f"{where}, but it is no message handler: make it a public `async def`, and tell or send that"
            )
        if method.streams:
            raise TypeError(
                f"{where} and streams, but a run outlives its reader: "
                "save its output in the state, and let a second handler stream that with context.until()"
            )
        if isinstance(method.options, LimitedRunOptions):
            check_parameters(method.options.concurrency, method.function, f"{cls.__qualname__}.{name}")
    if has_any and not hasattr(cls, "state"):
        cls.state = GuardedState()

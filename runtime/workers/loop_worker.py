"""`LoopWorker`: runs one ``async def`` task on the node's event loop."""

import asyncio
import contextvars
from collections.abc import Collection
from contextlib import AbstractContextManager
from typing import Any

from ringcast._timing.clock import monotonic

from .execution import (
    BEGUN,
    Death,
    Event,
    Order,
    Refused,
    Report,
    check_code,
    dump_result,
    load_call,
    load_carried,
    load_function,
)
from .packing.packer import Packer
from .payloads import ERROR_BYTES


class LoopWorker:
    """A `Worker` for an order of a single task."""

    def __init__(
        self, packer: Packer, output: AbstractContextManager[None], variables: Collection[contextvars.ContextVar[Any]]
    ) -> None:
        """Use the node's packer and carried `variables`, and run the task within `output`."""
        self._variables = variables
        self._output = output
        self.position = -1
        self._packer = packer
        self._events: asyncio.Queue[Event] = asyncio.Queue()
        self._is_interrupted = False
        self._is_killed = False

    def start(self, order: Order) -> None:
        """Begin the task."""
        self._task = asyncio.create_task(self._run(order), name=order.name, context=contextvars.Context())

    async def next_event(self) -> Event:
        """Wait for the next event."""
        return await self._events.get()

    def cut(self) -> None:
        """Do nothing: there is no second task to give back."""

    def interrupt(self, position: int) -> None:
        """Cancel the task, once."""
        if not self._is_interrupted:
            self._is_interrupted = True
            self._task.cancel()

    async def running_line(self) -> None:
        """Return that it has no process to look into."""

    def kill(self) -> None:
        """Cancel the task again, and stop waiting for it."""
        self._is_killed = True
        self._task.cancel()
        self._events.put_nowait(Death("ignored its cancellation"))

    def _set_carried(self, order: Order) -> None:
        for variable, value in load_carried(self._packer, order).bindings().items():
            variable.set(value)
            # The task may read a stand-in for a script's variable, while its calls carry the node's own.
            for own in self._variables:
                if own.name == variable.name:
                    own.set(value)

    async def _run(self, order: Order) -> None:
        self.position = 0
        began = monotonic()
        packer = self._packer
        payload: Any
        try:
            function = load_function(packer, order)
            function, args, kwargs = load_call(packer, order, function, order.payloads[0])
            check_code(order, function)
            self._set_carried(order)
            if order.timeout is not None:
                self._events.put_nowait(BEGUN)
            with self._output:
                result = await function(*args, **kwargs)
            # Nobody takes the result of a killed task, so nobody would remove its file.
            packed = packer.dump(None) if self._is_killed else dump_result(packer, order, result)
            payload = packed.payload
            size = packed.size
        except Refused as refused:
            self._events.put_nowait(refused.args[0])
            return
        except BaseException as error:  # whatever a task raises is its outcome, and must not stop the node
            payload = packer.dump_error(error)
            size = ERROR_BYTES
        self._events.put_nowait(Report([payload], size, monotonic() - began, remaining=0))

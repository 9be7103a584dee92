"""`Orders`: packs what a member submits, and turns a chunk into an order."""

import itertools
import pickle
from contextvars import ContextVar
from dataclasses import replace
from typing import Any

from ...workers.callables import is_async, name_of, unwrapped
from ...workers.execution import Order
from ...workers.kept import Kept
from ...workers.packing.arrays import ArraySharing
from ...workers.packing.carried_values import CarriedValuePacker
from ...workers.packing.functions import captured, digest_of
from ...workers.packing.packer import Packer
from ...workers.packing.variables import pickling
from ...workers.payloads import FILE_BYTES, NUMBERS, PAYLOAD_BYTES, Classes
from ..dispatch.dask_pool import BATCH, DiskShuffles
from ..dispatch.dispatcher import Argument
from ..options import declaration_of
from ..peers.transfers import Transfers
from ..scheduling.backlog import Chunk
from ..scheduling.records import OutcomeReceiver, Routine, Span, TaskOptions

ROUTINES_CACHED = 128
"""How many routines of `submit` are remembered. The cache is emptied when it is full."""

FUNCTION_BYTES = 8192
"""A larger function becomes a file, which travels once per node. A smaller one is part of each chunk."""


class Orders:
    """The `Packing` of a member."""

    def __init__(
        self, packer: Packer, transfers: Transfers, shuffles: DiskShuffles, variables: tuple[ContextVar[Any], ...]
    ) -> None:
        """Store large values with `packer`, and release them through `transfers`. The node carries `variables`."""
        self._carried = CarriedValuePacker(variables, packer.pack)
        self._routines_with_values: dict[tuple[Routine, bytes], Routine] = {}
        self._packer = packer
        self._transfers = transfers
        self._shuffles = shuffles
        self._routines: dict[tuple[object, ...], tuple[Routine, object]] = {}

    def call(
        self, fn: Any, args: tuple[Any, ...], kwargs: dict[str, Any], options: TaskOptions, receiver: OutcomeReceiver
    ) -> Span:
        """Pack one `submit`. Calls of the same function share a routine, and can therefore share a chunk."""
        fn, bound, keywords = unwrapped(fn)
        if bound or keywords:
            args = (*bound, *args)
            kwargs = keywords | kwargs
        if args and args[0].__class__ is list and name_of(fn) == BATCH:
            options = self._shuffles.options_for(args[0], options)

        parts = captured(fn)
        routine = self._shared_routine(fn, options, parts)
        if carried := self._carried.packed():
            routine = self._routine_with(routine, carried)
        if parts and not kwargs and NUMBERS.issuperset(map(type, args)):
            payload = pickle.dumps((None, args, kwargs), 5)  # numbers need none of the packer's work
            return Span(routine, receiver, 0, [payload], PAYLOAD_BYTES + len(payload))

        # A function that refers to something mutable is pickled again with each call.
        own_function = None if parts else fn
        payload, size, holds, prefers = self.argument((own_function, args, kwargs))
        if prefers == self._packer.node and args and type(args[0]) is ArraySharing:
            prefers = None  # joblib's arrays are stored here for all nodes, which must not wait for their turn
        return Span(routine, receiver, 0, [payload], size, holds, prefers)

    def routine(self, fn: Any, options: TaskOptions) -> Routine:
        routine = self._new_routine(fn, options, is_packed=True)
        routine.is_map = True
        routine.carried = self._carried.packed()
        return routine

    def argument(self, value: object, classes: Classes | None = None, file_bytes: int = FILE_BYTES) -> Argument:
        """Pack a value, which arrives with its `Kept` handles replaced by their values."""
        if self._carried.variables:
            with pickling(self._carried.variables):  # A script's function is sent with the variables that it names.
                packed = self._packer.dump(value, is_argument=True, file_bytes=file_bytes, classes=classes)
        else:
            packed = self._packer.dump(value, is_argument=True, file_bytes=file_bytes, classes=classes)
        payload, size, holds, file = packed
        kept = [held for held in holds if isinstance(held, Kept)]
        prefers = max(kept, key=lambda held: held.size).node if kept else None
        if file is not None:
            holds = (*holds, self._transfers.own(file))
        return payload, size, holds, prefers

    def load(self, outcome: Any) -> Any:
        """Return the value of an outcome."""
        return self._packer.load(outcome)

    def put(self, value: object) -> Kept[Any]:
        handle = self._packer.dump(value, file_bytes=0).payload[0]
        return self._transfers.own(handle)

    def order(self, chunk: Chunk) -> Order:
        """Return the order for a chunk."""
        routine = chunk.routine
        options = routine.options
        group = routine.options.group
        payloads = list(itertools.chain.from_iterable(span.payloads for span in chunk.spans))
        order = Order(
            routine.name,
            routine.function,
            routine.digest,
            routine.is_map,
            routine.spreads,
            routine.is_chunked,
            options.keep,
            options.timeout,
            payloads,
            carried=routine.carried,
        )
        if group is None or routine.is_async:
            return order
        return order._replace(group=group.name, initializer=group.initializer, tasks_per_worker=group.tasks_per_worker)

    def _shared_routine(self, fn: Any, options: TaskOptions, parts: list[object] | None) -> Routine:
        """Return the routine for a call of `submit`. `parts` is what `captured` has returned for the function."""
        key: tuple[object, ...]
        if parts:
            key = (options, *map(id, parts))
        else:
            is_declared = declaration_of(fn) is not None
            key = (options, name_of(fn), is_async(fn), is_declared)
        cached = self._routines.get(key)
        if cached is not None:
            return cached[0]

        if len(self._routines) >= ROUTINES_CACHED:
            self._routines.clear()
            self._routines_with_values.clear()
        routine = self._new_routine(fn, options, is_packed=bool(parts))
        self._routines[key] = (routine, parts)  # while the parts are alive, no other objects get the ids in the key
        return routine

    def _routine_with(self, routine: Routine, carried: bytes) -> Routine:
        """Return a routine for the calls with these values. They cannot share a chunk with other calls."""
        found = self._routines_with_values.get((routine, carried))
        if found is None:
            if len(self._routines_with_values) >= ROUTINES_CACHED:
                self._routines_with_values.clear()
            found = replace(routine, carried=carried)
            self._routines_with_values[routine, carried] = found
        return found

    def _new_routine(self, fn: Any, options: TaskOptions, *, is_packed: bool) -> Routine:
        routine = Routine(name_of(fn), options, is_async(fn), declaration_of(fn) is not None)
        if is_packed:
            routine.function, _, routine.holds, _ = self.argument(fn, file_bytes=FUNCTION_BYTES)
            routine.digest = digest_of(fn)
        return routine

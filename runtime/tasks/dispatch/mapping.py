"""`MapRun`: reads the items of one `map` as they are needed, and collects their outcomes for the reader."""

import asyncio
import contextlib
import itertools
from collections import deque
from collections.abc import AsyncIterable, Callable, Iterator, Sized
from types import WrapperDescriptorType
from typing import Any

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, CodecError, NodeStopped

from ...codec.deferred_imports import NotImported
from ...workers.payloads import CHUNK_BYTES, NUMBERS, PAYLOAD_BYTES, Classes
from ..scheduling.records import Failed, Routine, Span
from .dispatcher import Dispatcher

READ_SECONDS = 0.01
"""The longest time for reading items in one step. Then they are queued, and the event loop gets a turn."""

_SEQUENCE_ITERATORS = frozenset(type(iter(empty)) for empty in (list[None](), (), range(0)))


def length_of(*inputs: object, is_wanted: bool = False) -> int | None:
    """Return the length of the shortest input of a map, or None if none of them tells its length.

    A `__len__` that is written in Python may run a query, or count its items by using them up. So it is called only if
    the length `is_wanted` by the caller, for a progress display.
    """
    lengths: list[int] = []
    for items in inputs:
        is_built_in = isinstance(getattr(type(items), "__len__", None), WrapperDescriptorType)
        if isinstance(items, Sized) and (is_built_in or is_wanted):
            with contextlib.suppress(Exception):  # a data loader over a stream has a `__len__` that raises
                lengths.append(len(items))
    return min(lengths, default=None)


class MapRun:
    """The `OutcomeReceiver` of a map.

    It lives on the dispatcher's loop. `take`, and `wanted` and `read`, may each be used by one other thread.

    Attributes:
        count: The number of items that have been read.
        done: The number of items that have an outcome.
        input_error: What reading the items raised. The reader gets it after the results of the earlier items.
        limit: The size of unread results, in bytes, from which no more items are read.
        has_reader: Whether results can still be taken. Otherwise they are dropped as they arrive.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        routine: Routine,
        on_change: Callable[[], None],
        length: int | None,
        *,
        is_ordered: bool,
    ) -> None:
        """Call `on_change` whenever there may be something new to take or to read. `length` is only for reports."""
        self._length = length
        self.dispatcher = dispatcher
        self.routine = routine
        self.count = 0
        self.done = 0
        self.is_cancelled = False
        self.has_input_ended = False
        self.has_reader = True
        self.input_error: BaseException | None = None
        self.limit: float = dispatcher.task_bytes
        self._on_change = on_change
        self._is_ordered = is_ordered
        self._ready: deque[tuple[int, list[Any], int]] = deque()
        """The batches that the reader can take: the index of the first item, the outcomes, and their size."""
        self._out_of_order: dict[int, tuple[int, list[Any], int]] = {}
        """The batches that wait for earlier ones, by their indexes."""
        self._next_index = 0
        # Two totals rather than one balance, because each is written by a different thread.
        self._delivered_bytes = 0
        self._taken_bytes = 0
        self._item_bytes = PAYLOAD_BYTES
        self._classes: Classes = {}
        self._items_to_pack: deque[Any] = deque()
        self._room = asyncio.Event()
        self._feeder: asyncio.Task[None] | None = None

    @property
    def is_finished(self) -> bool:
        """Whether no more outcomes will be delivered."""
        return self.is_cancelled or (self.has_input_ended and self.done == self.count)

    @property
    def items_left(self) -> int | None:
        """How many items have no outcome yet, whether or not they have been read. None if that is not known."""
        if self.has_input_ended:
            return self.count - self.done
        if self._length is None:
            return None
        return max(self._length, self.count) - self.done  # a list can grow while it is read

    @property
    def is_reader_behind(self) -> bool:
        """Whether unread results hold back new work."""
        return self.has_reader and self._delivered_bytes - self._taken_bytes >= self.limit

    def start(self, items: Iterator[Any] | AsyncIterable[Any] | None) -> None:
        """Begin reading `items` on the loop. With None, the caller uses `read`."""
        self.dispatcher.listeners[self.wake] = None
        self.dispatcher.maps.add(self)
        if items is not None:
            feeding = self._feed_async(items) if isinstance(items, AsyncIterable) else self._feed(items)
            self._feeder = self.dispatcher.loop.create_task(feeding)
        self.wake()

    def post(self, function: Callable[..., object], *args: object) -> None:
        """Call a function on the loop, from any thread, unless the loop is closed."""
        with contextlib.suppress(RuntimeError):
            self.dispatcher.loop.call_soon_threadsafe(function, *args)

    def wake(self) -> None:
        """Let the feeder and the reader look at the state again."""
        stopped = self.dispatcher.stopped
        if stopped is not None and not self.has_input_ended:
            self.end_input(NodeStopped(f"the map of {self.routine.name} was cut short: {stopped}", certainty=NOT_SENT))
        if self._feeder is not None and (self.is_cancelled or stopped is not None):
            self._feeder.cancel()
            self._feeder = None
        if self.is_finished:
            self.dispatcher.listeners.pop(self.wake, None)
            self.dispatcher.maps.discard(self)
            self.routine.holds = ()
        self._room.set()
        self._on_change()

    def cancel(self) -> None:
        """Cancel the remaining tasks, and drop the unread results."""
        if not self.is_finished:
            self.dispatcher.cancel(self)
        self.is_cancelled = True
        self._ready.clear()
        self._out_of_order.clear()
        self.wake()

    def drop_results(self) -> None:
        """Go on without a reader."""
        self.has_reader = False
        self._ready.clear()
        self._out_of_order.clear()
        self.wake()

    # ---- outcomes --------------------------------------------------------------------------------

    def begin(self) -> bool:
        return not self.is_cancelled

    def deliver(self, index: int, outcomes: list[Any], size: int) -> None:
        if self.is_cancelled:
            return
        if self.has_reader:
            size += 4 * PAYLOAD_BYTES  # the entry itself
            self._delivered_bytes += size
            position = index if self._is_ordered else self._next_index
            self._out_of_order[position] = (index, outcomes, size)
            while (entry := self._out_of_order.pop(self._next_index, None)) is not None:
                self._next_index += len(entry[1])
                self._ready.append(entry)
        self.done += len(outcomes)
        self.wake()

    def take(self) -> tuple[list[Any], bool] | None:
        """Return the next results if there are any, and whether some of them are `Failed`."""
        try:
            index, outcomes, size = self._ready.popleft()
        except IndexError:
            return None
        are_numbers = NUMBERS.issuperset(map(type, outcomes))
        try:
            results = outcomes.copy() if are_numbers else list(map(self._load, outcomes))
        except NotImported:
            self._ready.appendleft((index, outcomes, size))
            raise
        self._taken_bytes += size
        was_behind = self._delivered_bytes - self._taken_bytes + size >= self.limit
        if was_behind:
            self.post(self.wake)
        if are_numbers or Failed not in map(type, results):
            return results, False
        for position, result in enumerate(results, index):
            if type(result) is Failed:
                self._name_item(position, result.error)
        return results, True

    def _load(self, outcome: Any) -> Any:
        """Return the value of an outcome, or a `Failed`."""
        try:
            return outcome if type(outcome) is Failed else self.dispatcher.packing.load(outcome)
        except CodecError as error:
            return Failed(error)

    def _name_item(self, index: int, error: BaseException) -> None:
        attributes = vars(error)  # not `add_note`, which a frozen exception refuses
        attributes["__notes__"] = [*attributes.get("__notes__", ()), f"In item {index} of a map of {self.routine.name}"]

    # ---- items -----------------------------------------------------------------------------------

    def wanted(self, least: int = 0) -> int:
        """Return how many items to read now: enough for a running and two waiting chunks for every slot."""
        if self.has_input_ended or self.is_cancelled or self.is_reader_behind:
            return 0
        width = self.dispatcher.width(self.routine)
        affordable = width + self.dispatcher.task_bytes // max(self._item_bytes, self.routine.task_bytes)
        useful = max(3 * width * self.routine.chunk_size(), least)
        in_progress = self.count - self.done
        return max(0, min(useful, affordable) - in_progress)

    def read(self, items: Iterator[Any], most: int) -> list[Span]:
        """Read and pack up to `most` items, for `add`."""
        spans: list[Span] = []
        to_pack = self._items_to_pack
        if type(items) in _SEQUENCE_ITERATORS and not to_pack:
            # Numbers need no packing, so a sequence of them becomes a span without any work for each item.
            values = list(itertools.islice(items, min(most, CHUNK_BYTES // PAYLOAD_BYTES)))
            if values and NUMBERS.issuperset(map(type, values)):
                self.count += len(values)
                return [Span(self.routine, self, self.count - len(values), values)]
            to_pack += values
        deadline = monotonic() + READ_SECONDS
        size = 0
        try:
            for _ in range(most):
                size += self._pack(to_pack.popleft() if to_pack else next(items), spans)
                if size >= CHUNK_BYTES or monotonic() > deadline:
                    break
        except StopIteration:
            self.end_input(None)
        except Exception as error:
            self.end_input(error)
        return spans

    def add(self, spans: list[Span]) -> None:
        """Queue what `read` has returned."""
        for span in spans:
            if type(span.payloads[0]) is Failed:
                span.fail(span.payloads[0].error)
            else:
                self.dispatcher.add(span)
        if self.has_input_ended:
            self.wake()

    def end_input(self, error: BaseException | None) -> None:
        """Read no more items."""
        if not self.has_input_ended:
            self.input_error = error
            self.has_input_ended = True

    def _pack(self, item: object, spans: list[Span]) -> int:
        """Pack an item before the next is read, as a generator may reuse the object. Return its size."""
        try:
            payload, size, holds, prefers = self.dispatcher.packing.argument(item, self._classes)
        except CodecError as error:
            payload = Failed(error)
            size = PAYLOAD_BYTES
            holds = (error,)
            prefers = None
        # An item that holds files, or that has failed, gets a span of its own.
        if spans and not holds and not spans[-1].holds:
            spans[-1].payloads.append(payload)
            spans[-1].task_bytes = max(spans[-1].task_bytes, size)
        else:
            spans.append(Span(self.routine, self, self.count, [payload], size, holds, prefers))
        self.count += 1
        self._item_bytes = size
        return size

    async def _wait_for_room(self) -> int:
        while not (wanted := self.wanted()):
            self._room.clear()
            await self._room.wait()
        return wanted

    async def _feed(self, items: Iterator[Any]) -> None:
        while not self.has_input_ended:
            wanted = await self._wait_for_room()
            self.add(self.read(items, wanted))
            await asyncio.sleep(0)

    async def _feed_async(self, items: AsyncIterable[Any]) -> None:
        spans: list[Span] = []

        def flush() -> None:
            self.add(spans)
            spans.clear()

        wanted = 1
        size = 0
        deadline = 0.0
        try:
            async for item in items:
                if not spans:
                    self.dispatcher.loop.call_soon(flush)  # runs as soon as the source waits
                wanted -= 1
                size += self._pack(item, spans)
                if not wanted or size >= CHUNK_BYTES or monotonic() > deadline:
                    await asyncio.sleep(0)
                    wanted = await self._wait_for_room()
                    size = 0
                    deadline = monotonic() + READ_SECONDS
        except BaseException as error:
            self.end_input(error)
            if not isinstance(error, Exception):
                raise
        finally:
            self.end_input(None)
            flush()

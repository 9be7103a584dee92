"""`Pipes`: the node's end of a worker's pipes, which `output` describes.

All that arrives is kept for ``ringcast logs``, and also goes on: to the submitter, or else to the node's own streams.
The pipes are read until they end, which may be after their worker: a subprocess can have inherited them.
"""

import asyncio
import codecs
import contextlib
import functools
import json
from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextvars import Context

from ringcast.system.pipes import PipeReader
from ringcast.system.terminal import CAN_WRITE_WITHOUT_BLOCKING

from ...actors.turn import current_turn
from ..logs.keeping import LineKeeper, kept_by, origin_of
from ..logs.recent import LineOrigin, RecentLog
from .node_streams import NodeStream
from .output import BURST_BYTES, LINE_BYTES, QUEUED, RECORDS, STDERR, STDOUT, STREAMS, OutputAllowance, show
from .printed_lines import PrintedLines

PATIENT_BYTES = 1 << 20
"""From this backlog of the node's streams on, a worker that has added to it gets no further call finished."""

TICKETS_MAX = 10_000
"""For how many of a worker's queued records the origin is remembered. Those that a filter drops never arrive."""


class WorkerOutput:
    """What the pipes of a node's workers have in common.

    Attributes:
        open_pipes: Those that have not ended.
    """

    def __init__(self, node: str, log: RecentLog) -> None:
        """Keep the lines in this node's log."""
        self.node = node
        self.log = log
        self.streams = {STDOUT: NodeStream(is_error=False), STDERR: NodeStream(is_error=True)}
        self.open_pipes: set[Pipes] = set()

    async def close(self, seconds: float) -> None:
        """Close all pipes, and wait this long at most for the reader of each of the node's streams."""
        for pipes in list(self.open_pipes):
            pipes.close()
        for stream in self.streams.values():
            await stream.close(seconds)


class Pipes:
    """The pipes of one worker.

    Attributes:
        deliver: Is called with a stream's name and its text.
        is_redirected: Whether that includes printed text.
        is_bounded: Whether it goes to another node.
        actor: The name of the actor that owns the worker, if one does for good.
    """

    def __init__(self, descriptors: Sequence[int], output: WorkerOutput, context: Callable[[], Context | None]) -> None:
        """Read these descriptors, in the order of `STREAMS`. `context` returns that of the worker's present call."""
        self.deliver: Callable[[str, str], None] = functools.partial(show, None)
        self.is_redirected = False
        self.is_bounded = False
        self.actor: str | None = None
        self._output = output
        self._context = context
        self._decoders = {stream: codecs.getincrementaldecoder("utf-8")("replace") for stream in STREAMS}
        self._unfinished: dict[str, bytes] = {}
        self._printed = {STDOUT: PrintedLines(), STDERR: PrintedLines()}
        self._keepers_by_ticket = OrderedDict[str, LineKeeper]()
        self._has_printed = False
        self._allowance = OutputAllowance()
        self._released: asyncio.Event | None = None
        """Exists while the pipes wait for the reader of the node's streams."""
        self._awaited: set[NodeStream] = set()
        """The streams to whose backlog they have added."""
        # The reader may outlast the turn that has started the worker, and must not keep that alive.
        self._reader = Context().run(PipeReader, descriptors, self._on_data, self._on_end)
        output.open_pipes.add(self)

    @property
    def is_far_behind(self) -> bool:
        """Whether `drain` must not add to the backlog of the node's streams, until `wait_for_streams`."""
        return self._released is not None and any(stream.backlog_bytes > PATIENT_BYTES for stream in self._awaited)

    async def wait_for_streams(self) -> None:
        """Wait until that backlog is written, or the worker has ended."""
        assert self._released is not None
        await self._released.wait()

    def drain(self) -> None:
        """Deliver what has been written so far, so that it arrives before the result."""
        self._reader.drain()
        if self._has_printed:
            self._finish_lines()

    def replaced_by(self, descriptors: Sequence[int]) -> Pipes:
        """Return the worker's new pipes. What a job's subprocesses still write to these belongs to no job."""
        new = Pipes(descriptors, self._output, self._context)
        new.deliver = self.deliver
        new.is_redirected = self.is_redirected
        new.is_bounded = self.is_bounded
        new.actor = self.actor
        self.outlast_worker()
        new._keepers_by_ticket = self._keepers_by_ticket
        return new

    def outlast_worker(self) -> None:
        """Deliver the rest of a worker that has ended. What its subprocesses still print goes to the node's streams."""
        self.drain()
        self.deliver = functools.partial(show, None)
        self.is_redirected = False
        self.is_bounded = False
        self._context = lambda: None
        if self._released is not None:
            self._released.set()
        self._reader.drain()  # This finds the end of the pipes, if nobody else has them.

    def close(self) -> None:
        """Deliver the rest, and stop reading."""
        self._reader.drain()
        self._reader.close()

    def _on_end(self) -> None:
        self._output.open_pipes.discard(self)
        self._finish_lines()

    def _finish_lines(self) -> None:
        self._has_printed = False
        for stream, printed in self._printed.items():
            printed.finish()
            self._pass_on(stream, self._unfinished.pop(stream, b""))
        self._allowance.tell_dropped(self.deliver)

    def _keeper(self) -> LineKeeper:
        context = self._context()
        turn = None if context is None else context.get(current_turn)
        origin = LineOrigin(self._output.node, self.actor) if turn is None else origin_of(turn)
        if self.actor not in (None, origin.actor):
            origin = LineOrigin(self._output.node, self.actor)
        return LineKeeper(self._output.log, origin)

    def _on_data(self, data: list[bytes]) -> None:
        self._has_printed = True
        keeper = self._keeper()
        # The records were read last, so they have the announcement of each echo among the printed bytes.
        notes, records = self._split_records(data[-1])
        for kind, text, ticket in notes:
            if kind == QUEUED:
                self._keepers_by_ticket[ticket] = keeper
                if len(self._keepers_by_ticket) > TICKETS_MAX:
                    self._keepers_by_ticket.popitem(last=False)
            elif isinstance(kind, str):
                self._printed[kind].expect_echo(text)

        for stream, printed in zip(self._printed, data, strict=False):
            if printed:
                self._printed[stream].add(printed, keeper)
                self._take_printed(stream, printed)
        for kind, text, ticket in notes:
            if isinstance(kind, int):
                self._keepers_by_ticket.pop(ticket, keeper).keep(kind, text)
        if records:
            with kept_by(keeper):
                self._pass_on(RECORDS, records)

    def _split_records(self, data: bytes) -> tuple[list[tuple[int | str, str, str]], bytes]:
        """Return the notes and the records that end in some bytes of the third pipe."""
        if not data:
            return [], b""
        *lines, rest = (self._unfinished.pop(RECORDS, b"") + data).split(b"\n")
        if 0 < len(rest) <= BURST_BYTES:  # A part of a record cannot be parsed.
            self._unfinished[RECORDS] = rest
        notes: list[tuple[int | str, str, str]] = []
        for line in lines:
            if line.startswith(b"["):
                with contextlib.suppress(ValueError):  # The task was interrupted while it wrote the line.
                    kind, text, ticket = json.loads(line)
                    notes.append((kind, text, ticket))
        return notes, b"".join(line + b"\n" for line in lines if line.startswith(b"{"))

    def _take_printed(self, stream: str, data: bytes) -> None:
        if CAN_WRITE_WITHOUT_BLOCKING and not self.is_redirected:
            self._write_to_node(stream, data)
            return
        data = self._unfinished.pop(stream, b"") + data
        end = data.rfind(b"\n") + 1
        # Only lines for another node get a prefix. Local output, such as a progress bar, is shown at once.
        if len(data) - end > (LINE_BYTES if self.is_bounded else 0):
            end = len(data)
        if end < len(data):
            self._unfinished[stream] = data[end:]
        self._pass_on(stream, data[:end])

    def _write_to_node(self, stream: str, data: bytes) -> None:
        target = self._output.streams[stream]
        target.write(data)
        if target.backlog_bytes and target not in self._awaited:
            self._awaited.add(target)
            target.when_written(functools.partial(self._on_written, target))
            if self._released is None:
                self._released = asyncio.Event()
                self._reader.hold()

    def _on_written(self, stream: NodeStream) -> None:
        self._awaited.remove(stream)
        if self._awaited:
            return
        assert self._released is not None
        self._released.set()
        self._released = None
        self._reader.release()

    def _pass_on(self, stream: str, data: bytes) -> None:
        if self.is_bounded and data:
            if not self._allowance.admits(len(data), data.count(b"\n")):
                return
            self._allowance.tell_dropped(self.deliver)
        if text := self._decoders[stream].decode(data):
            self.deliver(stream, text)

"""What workers print reaches the node's own streams whole, and never blocks its loop."""

import asyncio
import os
import sys
from pathlib import Path

import pytest

from ringcast.runtime.logs.keeping import LineKeeper
from ringcast.runtime.logs.recent import LineOrigin, RecentLog
from ringcast.runtime.workers import printed_lines
from ringcast.runtime.workers.node_streams import NodeStream
from ringcast.runtime.workers.printed_lines import PrintedLines
from ringcast.runtime.workers.worker_pipes import Pipes, WorkerOutput


async def test_output_waits_for_a_reader_that_is_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = os.pipe()
    data = b"".join(b"line %d\n" % number for number in range(30_000))
    with os.fdopen(reading, "rb") as pipe, os.fdopen(writing, "w") as stream:
        monkeypatch.setattr(sys, "__stdout__", stream)
        streams = NodeStream(is_error=False)
        streams.write(data)
        assert streams.backlog_bytes
        read, _ = await asyncio.gather(asyncio.to_thread(pipe.read, len(data)), streams.close(60))
    assert (read, streams.backlog_bytes) == (data, 0)


async def test_a_stalled_stdout_does_not_hold_up_stderr(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = os.pipe()
    with os.fdopen(reading), os.fdopen(writing, "w") as stalled, (tmp_path / "stderr").open("w") as errors:
        monkeypatch.setattr(sys, "__stdout__", stalled)
        monkeypatch.setattr(sys, "__stderr__", errors)
        output = WorkerOutput("n", RecentLog())
        for stream, chunks in enumerate([[b"and so on\n" * 400] * 50, [b"an error\n"]]):
            ends = [os.pipe() for _ in range(3)]
            worker = Pipes([end for end, _ in ends], output, lambda: None)
            for chunk in chunks:
                os.write(ends[stream][1], chunk)
                worker.drain()
            for _, end in ends:
                os.close(end)
        await output.close(0)
    assert (tmp_path / "stderr").read_text() == "an error\n"


async def test_a_broken_stream_holds_nothing_up(monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = os.pipe()
    os.close(reading)
    with os.fdopen(writing, "w") as stream:
        monkeypatch.setattr(sys, "__stderr__", stream)
        streams = NodeStream(is_error=True)
        streams.write(b"lost\n")
    assert streams.backlog_bytes == 0


async def test_a_line_whose_end_does_not_come_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(printed_lines, "UNFINISHED_SECONDS", 0)
    keeper = LineKeeper(RecentLog(), LineOrigin("n"))
    printed = PrintedLines()
    printed.add(b"caf\xc3", keeper)
    printed.add(b"\xa9...", keeper)
    await asyncio.sleep(0.01)
    printed.add(b"\nnext\n", keeper)
    assert [row["text"] for row in keeper.log.read(None, 0)["rows"]] == ["café...", "next"]

"""Decides for a sampled stack which handler, job or task is working, and on which line. No I/O."""

import os
import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple, TypedDict

from ringcast.system.code_origins import CodeOrigin, origin_of
from ringcast.system.inspection import Frame

OTHER = "other"

_KINDS_BY_CALLER = {
    "one_attempt.py": "job",
    "actor_main.py": "handler",
    "requests.py": "isolated",
    "loop_worker.py": "task",
    "worker_main.py": "task",
}
"""The files of ringcast that call the application's code. The innermost one on a stack decides."""

_LOOPS = (os.path.join("asyncio", "runners.py"), os.path.join("asyncio", "events.py"))

_WRAPPER = re.compile(r"<locals>\._*(?:\w*wrap\w*|inner|decorat\w*)$")
"""The usual names of the function that a decorator returns. A sample has only the name of its code."""


class SampledWork(NamedTuple):
    """What a stack is doing: its `kind`, its function's `name`, and the innermost `line` of the application."""

    kind: str
    name: str
    line: str


class SampledStack(TypedDict):
    """A stack in a node's answer. Each frame is a text and its `CodeOrigin`, the outermost first."""

    kind: str
    name: str
    line: str
    frames: list[tuple[str, str]]
    seconds: float


def function_key(file: str, qualified_name: str, depth: int) -> str:
    """Return what stands for a function in all processes, with the last `depth` parts of its file's path.

    Those are the module and its packages, which a worker may have in another folder.
    """
    return f"{'/'.join(file.split(os.sep)[-depth:])}:{qualified_name}"


def work_of(stack: Sequence[Frame], declared: Mapping[str, Sequence[str]]) -> tuple[SampledWork, Sequence[Frame]]:
    """Return whose work a stack is, and its frames from there on. All go from the outermost to the innermost.

    `declared` has the kind and the name of each handler and job, by its `function_key`.
    """
    for position, frame in reversed(list(enumerate(stack))):  # A handler may run on the stack of its caller.
        depths = range(frame.file.count(os.sep) + 1, 0, -1)
        keys = (function_key(frame.file, frame.function, depth) for depth in depths)
        if found := next(filter(None, map(declared.get, keys)), None):
            kind, name = found
            return SampledWork(kind, name, _line_in(stack[position:])), stack[position:]

    begin = _start_of_work(stack)
    for wanted in (CodeOrigin.APPLICATION, CodeOrigin.LIBRARY):
        if own := [position for position in range(begin, len(stack)) if origin_of(stack[position].file) is wanted]:
            first = next((position for position in own if not _WRAPPER.search(stack[position].function)), own[0])
            frames = stack[first:]
            if frames[0].function == "<module>":
                return SampledWork(OTHER, f"module {os.path.basename(frames[0].file)}", _line_in(frames)), frames
            return SampledWork(_kind_after(stack[: own[0]]), frames[0].function, _line_in(frames)), frames
    return SampledWork(OTHER, "ringcast and Python", ""), stack[begin:]


def _start_of_work(stack: Sequence[Frame]) -> int:
    """Return the position behind the frames that only run the event loop, such as those of the main script."""
    for position, frame in enumerate(stack):
        if origin_of(frame.file) is CodeOrigin.RINGCAST and os.path.basename(frame.file) == "worker_main.py":
            return position  # A loop further in is the work's own.
    loops = [position for position, frame in enumerate(stack) if frame.file.endswith(_LOOPS)]
    begin = loops[-1] + 1 if loops else 0
    if begin < len(stack) and stack[begin].file.endswith(os.path.join("uvloop", "__init__.py")):
        begin += 1
    return begin


def _kind_after(callers: Sequence[Frame]) -> str:
    ours = (os.path.basename(frame.file) for frame in reversed(callers) if origin_of(frame.file) is CodeOrigin.RINGCAST)
    return next(filter(None, map(_KINDS_BY_CALLER.get, ours)), OTHER)


def _line_in(frames: Sequence[Frame]) -> str:
    """Return the innermost line that has the origin of the first frame."""
    origin = origin_of(frames[0].file)
    frame = next(frame for frame in reversed(frames) if origin_of(frame.file) is origin)
    return frame.file and f"{os.path.basename(frame.file)}:{frame.line}"

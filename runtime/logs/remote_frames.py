"""Gives an exception from an actor or a job the frames in which it was raised there.

Its traceback arrives as text. Error trackers show and group an exception by its frames, so with those of the code that
logs it, all bugs of one exception class would look like one.
"""

import re
import sys
from functools import lru_cache
from pathlib import PurePath
from types import TracebackType

from ringcast.interpreter.frames import made_up_frame

FRAMES_MAX = 50

_FRAME = re.compile(r'^  File "([^"\n\0]{1,1000})", line (\d{1,9}), in ([^\n\0]{1,200})$', re.MULTILINE)
_HEADING = "\nTraceback (most recent call last):\n"


def with_remote_frames(error: BaseException) -> BaseException:
    """Replace the traceback of `error` by the remote one, if it has one, and return it."""
    traceback = frames_in(str(getattr(error, "remote_traceback", "")))
    return error if traceback is None else error.with_traceback(traceback)


def frames_in(text: str) -> TracebackType | None:
    """Return the frames of the last traceback in a text, or None if it has none."""
    frames = _FRAME.findall(text.rpartition(_HEADING)[2])
    traceback: TracebackType | None = None
    for file, line, function in reversed(frames[-FRAMES_MAX:]):
        frame = made_up_frame(_module_in(file), file, int(line), function)
        # The instruction must exist, because reporters such as Django's look up its position.
        traceback = TracebackType(traceback, frame, tb_lasti=0, tb_lineno=int(line))
    return traceback


def has_one_traceback(text: str) -> bool:
    """Return whether `frames_in` finds all frames of a text. It misses those of causes, and of a group's members."""
    frame_count = text.count('  File "')
    return text.count(_HEADING) <= 1 and frame_count == len(_FRAME.findall(text)) <= FRAMES_MAX


@lru_cache(maxsize=1000)
def _module_in(file: str) -> str:
    """Return the name of a file's module. Error trackers need one to show the source."""
    loaded = ((name, getattr(module, "__dict__", {})) for name, module in list(sys.modules.items()))
    return next((name for name, names in loaded if names.get("__file__") == file), PurePath(file).stem)

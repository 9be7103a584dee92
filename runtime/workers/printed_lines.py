"""`PrintedLines`: makes lines of what a worker prints, and keeps them for ``ringcast logs``."""

import asyncio
import codecs
import logging
import re
from collections import Counter

from ..logs.keeping import LineKeeper
from ..logs.recent import TEXT_MAX

UNFINISHED_SECONDS = 1.0
"""How long the beginning of a line waits for its end."""

ECHOES_MAX = 10_000

NESTED_BARS_MAX = 4

_UP = "\x1b[A"
"""Moves the cursor up. A bar below another ends each frame with it, and begins the next with a new line."""

_DRAWN_AGAIN = re.compile(r"^([^\r\n]*+)[^\n]*\r([^\r\n]+)", re.MULTILINE)
"""What a line has before its first carriage return, and its last frame."""

_NO_LETTERS = re.compile(r"[\W\d]+")
_FIRST_RETURN = re.compile(r"^\r(?=[^\r\n])", re.MULTILINE)


class PrintedLines:
    """One stream of one worker."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")("backslashreplace")
        self._unfinished = ""
        self._keeper: LineKeeper | None = None
        """Whose line the unfinished one is."""
        self._is_broken = False
        """Whether a part of the present line is kept already."""
        self._frame: int | None = None
        """If that part is a single entry of the log, its number. A carriage return replaces it."""
        self._frame_text = ""
        self._timer: asyncio.TimerHandle | None = None
        self._echoes = Counter[str]()

    def expect_echo(self, text: str) -> None:
        """Leave out the lines with which a log handler is about to print a record. That is kept with its level."""
        if len(self._echoes) > ECHOES_MAX:  # They never come, because the job has redirected the stream.
            self._echoes.clear()
        self._echoes.update(text.split("\n"))

    def add(self, data: bytes, keeper: LineKeeper) -> None:
        """Keep the lines that end in some bytes."""
        if keeper != self._keeper:
            self.finish()
            self._keeper = keeper
        text = self._unfinished + self._decoder.decode(data)
        if not text:
            return
        if self._is_broken and self._frame is not None and _draws_again(self._frame_text, text):
            text = self._frame_text + text
        elif self._is_broken:
            self._frame = None
            text = text.removeprefix("\r\n") if text.startswith("\r\n") else text.removeprefix("\n")
        if "\r" in text:
            text = _without_earlier_frames(text)
        whole, end, self._unfinished = text.rpartition("\n")
        self._is_broken = False
        if end:
            self._cancel_timer()
            if self._frame is not None:  # A new entry follows, because those who follow the log have passed this one.
                keeper.log.redraw(self._frame, None)
            self._frame = None
            self._keep(_FIRST_RETURN.sub("", whole) if "\r" in whole else whole)
        if len(self._unfinished) >= TEXT_MAX:
            self._break_line()
        elif self._unfinished and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(UNFINISHED_SECONDS, self._break_line)

    def finish(self) -> None:
        """Keep all that is left, so that not even a part of a character goes to the next job."""
        self._unfinished += self._decoder.decode(b"", final=True)
        self._break_line()
        self._frame = None

    def _break_line(self) -> None:
        """Keep the unfinished line as it is."""
        if self._unfinished:
            self._cancel_timer()
            assert self._keeper is not None
            text = _FIRST_RETURN.sub("", self._unfinished)
            is_whole = len(text) < TEXT_MAX
            if not (is_whole and self._frame is not None and self._keeper.log.redraw(self._frame, text)):
                number = self._keep(text)
                self._frame = number if is_whole else None
            self._frame_text = self._unfinished
            self._unfinished = ""
            self._is_broken = True

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _keep(self, text: str) -> int | None:
        """Keep some lines, and return the number of the last entry, if they have made any."""
        assert self._keeper is not None
        if self._echoes:
            lines = [line for line in text.split("\n") if not self._take_echo(line)]
            if not lines:
                return None
            text = "\n".join(lines)
        log, origin = self._keeper
        while len(text) > TEXT_MAX:
            end = text.rfind("\n", 0, TEXT_MAX + 1)
            piece, text = (text[:TEXT_MAX], text[TEXT_MAX:]) if end < 0 else (text[:end], text[end + 1 :])
            log.add(origin, logging.INFO, piece, is_printed=True)
        return log.add(origin, logging.INFO, text, is_printed=True)

    def _take_echo(self, line: str) -> bool:
        count = self._echoes.pop(line, 0)
        if count > 1:
            self._echoes[line] = count - 1
        return count > 0


def _draws_again(kept: str, text: str) -> bool:
    """Return whether a text goes back to the start of a line, of which a part is `kept`."""
    if kept.endswith(_UP) and kept.startswith("\r"):
        return text.startswith(("\n", "\r"))
    return (kept.endswith("\r") or text.startswith(("\r", _UP))) and not text.startswith(("\n", "\r\n"))


def _without_earlier_frames(text: str) -> str:
    """Leave only the last frame of each progress bar, behind its carriage return."""
    for _ in range(NESTED_BARS_MAX):
        text = text.replace(f"{_UP}\n", "")
    return _DRAWN_AGAIN.sub(_last_frame, text)


def _last_frame(line: re.Match[str]) -> str:
    """Keep the start of the line too, unless it has the words of the next frame. A value may have a carriage return."""
    start, last = line.groups()
    second = line[0][len(start) :].lstrip("\r").partition("\r")[0]
    is_frame = _NO_LETTERS.sub("", start) == _NO_LETTERS.sub("", second)
    return f"\r{last}" if is_frame else f"{start}\r{last}"

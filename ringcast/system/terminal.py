"""The keyboard and the standard streams."""

import asyncio
import contextlib
import io
import os
import select
import signal
import sys
from collections.abc import Callable, Generator

CAN_WRITE_WITHOUT_BLOCKING = sys.platform != "win32"
"""Whether `write_some` works. Windows cannot wait for room in a pipe."""

WRITE_BYTES: int = getattr(select, "PIPE_BUF", 512)
"""The most that `write_some` writes at once. A larger write could block."""

_POLL = 0.05
"""Seconds between two looks at Windows' keyboard, which the event loop cannot watch."""


@contextlib.contextmanager
def keyboard(pressed: Callable[[bytes], None]) -> Generator[None]:
    """Pass key presses to `pressed` at once and without echo, on the running loop."""
    loop = asyncio.get_running_loop()
    if sys.platform == "win32":
        import msvcrt

        timer: asyncio.TimerHandle

        def poll() -> None:
            nonlocal timer
            timer = loop.call_later(_POLL, poll)
            while msvcrt.kbhit():
                if (key := msvcrt.getch()) in b"\x00\xe0":  # an arrow or a function key, whose code follows
                    msvcrt.getch()
                else:
                    pressed(key)

        timer = loop.call_later(0, poll)
        try:
            yield
        finally:
            timer.cancel()
    else:
        import termios
        import tty

        terminal = sys.stdin.fileno()
        settings = termios.tcgetattr(terminal)
        tty.setcbreak(terminal)
        loop.add_reader(terminal, lambda: pressed(os.read(terminal, 64)))
        try:
            yield
        finally:
            loop.remove_reader(terminal)
            termios.tcsetattr(terminal, termios.TCSADRAIN, settings)


def on_resize(callback: Callable[[], object]) -> None:
    """Call `callback` on the running loop when the terminal's size changes. Windows does not tell."""
    if sys.platform != "win32":
        asyncio.get_running_loop().add_signal_handler(signal.SIGWINCH, callback)


def print_utf8() -> None:
    """On Windows, write UTF-8 to a pipe or a file too. Its default there lacks most of the world's letters."""
    if sys.platform == "win32" and not os.environ.get("PYTHONIOENCODING"):
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(encoding="utf-8", errors="backslashreplace")


def write_some(descriptor: int, data: bytes, timeout: float) -> int:
    """Write a part of `data` to a stream, and return its length; 0 if there is no room for `timeout` seconds."""
    if sys.platform == "win32":
        raise OSError(
            "log output cannot be written with a timeout, because Windows cannot wait for room in a pipe; "
            "report this as a bug in ringcast"
        )
    else:
        _, writable, _ = select.select([], [descriptor], [], timeout)
        return os.write(descriptor, data[:WRITE_BYTES]) if writable else 0

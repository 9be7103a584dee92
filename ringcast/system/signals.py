"""The signals that ask a process to stop. Windows has them for Ctrl-C and Ctrl-Break, and within a process."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Callable

__all__ = ["STOPPING", "ask_self_to_stop", "handle", "reset", "resume_calls_after"]

STOPPING = tuple(signal.Signals[name] for name in ("SIGTERM", "SIGINT", "SIGBREAK") if hasattr(signal, name))


def handle(number: int, callback: Callable[[], object]) -> None:
    """Call `callback` on the running loop at each such signal. Only the main thread may ask for that."""
    loop = asyncio.get_running_loop()
    if sys.platform == "win32":

        def relay(*_: object) -> None:
            if loop.is_closed():
                raise KeyboardInterrupt
            loop.call_soon_threadsafe(callback)

        signal.signal(number, relay)
    else:
        loop.add_signal_handler(number, callback)


def reset(number: int) -> None:
    """Undo `handle`, so that the next such signal ends the process at once."""
    if sys.platform != "win32":
        asyncio.get_running_loop().remove_signal_handler(number)
    signal.signal(number, signal.SIG_DFL)  # without it SIGINT would be a KeyboardInterrupt


def resume_calls_after(number: int) -> None:
    """Let system calls continue after such a signal. `signal.signal` undoes that. Windows interrupts no calls."""
    if sys.platform != "win32":
        signal.siginterrupt(number, False)


def ask_self_to_stop() -> None:
    """Send SIGTERM to this process, so that its handler runs."""
    if sys.platform == "win32":  # where `os.kill` ends a process without asking
        signal.raise_signal(signal.SIGTERM)
    else:
        os.kill(os.getpid(), signal.SIGTERM)

"""The signals that ask a process to stop. Windows has them for Ctrl-C and Ctrl-Break, and within a process."""

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable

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


def reset_sigterm_in_forks() -> None:
    """Let SIGTERM end a forked child, which would inherit the present handler without the loop that acts on it.

    The signal is blocked during the fork. Otherwise one that is sent at once would get lost, or stop the parent.
    """
    if sys.platform != "win32":
        handler = signal.getsignal(signal.SIGTERM)
        forking = threading.local()

        def block() -> None:
            forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})

        def unblock() -> None:
            signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)

        def reset_in_child() -> None:
            if signal.getsignal(signal.SIGTERM) is handler:  # otherwise the application has set its own
                signal.signal(signal.SIGTERM, signal.SIG_DFL)
            unblock()

        os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset_in_child)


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

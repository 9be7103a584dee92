"""Ends a process that hangs, as far as possible in Python's own way."""

import atexit
import contextlib
import faulthandler
import os
import signal
import stat
import sys
import threading
from collections.abc import Generator

from ringcast.interpreter.memory import open_files

EXIT_TIMEOUT = 60.0
"""Seconds that exit functions and finalizers have. A process that takes longer prints where it hangs, and is ended."""


@contextlib.contextmanager
def ending_after(seconds: float) -> Generator[None]:
    """If the block takes too long, print where it hangs and exit with 1, even while C code holds the GIL."""
    faulthandler.dump_traceback_later(seconds, exit=True, file=2)
    try:
        yield
    finally:
        faulthandler.cancel_dump_traceback_later()


def limit_exit(seconds_for_threads: float) -> None:
    """Limit Python's wait for other threads. Call this on the main thread, just before it exits.

    A signal ends that wait as Ctrl-C does, so the exit functions and finalizers still run, also those of C libraries.
    No signal interrupts it on Windows, where only `EXIT_TIMEOUT` applies.
    """
    faulthandler.dump_traceback_later(seconds_for_threads + EXIT_TIMEOUT, exit=True, file=2)
    if sys.platform == "win32":
        return
    main_thread = threading.get_ident()
    is_waiting = True

    def end_wait(*_: object) -> None:
        if is_waiting:
            names = [thread.name for thread in threading.enumerate() if not thread.daemon]
            names.remove(threading.main_thread().name)
            raise TimeoutError(f"the process no longer waits for the threads {names}: end them, or make them daemons")

    def interrupt() -> None:
        if is_waiting:
            signal.pthread_kill(main_thread, signal.SIGINT)

    def note_end_of_wait() -> None:
        nonlocal is_waiting
        is_waiting = False

    atexit.register(note_end_of_wait)  # The last one to be registered runs first, right after that wait.
    signal.signal(signal.SIGINT, end_wait)
    timer = threading.Timer(seconds_for_threads, interrupt)
    timer.daemon = True
    timer.start()


def flush_files() -> None:
    """Write out the buffers of all open files. Python does not finalize the globals that a running thread can reach."""
    for file in open_files():
        with contextlib.suppress(Exception):  # It may be closed, have no descriptor, or be of any class.
            if file.writable() and stat.S_ISREG(os.fstat(file.fileno()).st_mode):  # A pipe or a socket could block.
                file.flush()

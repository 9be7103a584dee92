"""Lets a worker outlast a SIGTERM that its server has got too, as when Heroku or systemd signals every process.

The worker cannot know by itself who else has got the signal, so it reports each to its server, over a socket of their
own. `SigtermCase` is the server's end. If the server gets no SIGTERM around that time, it kills the worker.

A report has two parts:

1. `faulthandler` writes a traceback, whose text does not matter. It is the one handler of the standard library that
   works while other code holds the interpreter lock, and that an application's own handler replaces.
2. The handler in Python then sends `_ASK`, and waits for the answer. So a worker that is about to be killed does not
   finish its call meanwhile.

The application sees `SIG_DFL` in place of that handler. Otherwise it might set none of its own, or call this one from
its own and be killed. The signal is neither ignored nor blocked, because subprocesses would inherit that. Windows has
no such signal.

The cost is that code which restores the handler that it found is unprotected until its job or call ends. Avoiding that
would take a patch of `signal.signal`.

Rejected: asking whether the node is leaving, because uvicorn first finishes its requests. `signal.set_wakeup_fd`, which
asyncio and trio take over, and which does not say whether the job has a handler of its own.
"""

import contextlib
import faulthandler
import math
import os
import signal
import socket
import struct
import subprocess
import sys
import time

from ..interpreter.signal_handlers import has_default_action, set_hidden_handler
from .pipes import POLL_SECONDS
from .signals import reset_sigterm_in_forks

TOGETHER_SECONDS = 1.0
"""How long a worker's SIGTERM waits for that of its server. Signals within this time also count as one."""

EXCUSE_SECONDS = 2.0
"""How long a server's SIGTERM waits for that of a worker."""

_ASK = b"\0"

_CREDENTIALS = struct.Struct("iII")
"""The process, user and group of a message's sender, on Linux."""

_CODES_OF_SIGTERM = (-signal.SIGTERM, 128 + signal.SIGTERM)
"""The return code of a subprocess that SIGTERM has ended, and that of a shell which has run it."""

_channel: int | None = None
_guarded_pid = 0
_was_spared = False


def guard_against_sigterm(channel: int) -> None:
    """In a new worker, report SIGTERM to the server. The signal has been blocked until now."""
    global _channel, _guarded_pid
    if sys.platform != "win32":
        _channel = channel
        _guarded_pid = os.getpid()
        own_handler = signal.signal(signal.SIGTERM, signal.SIG_DFL)
        reset_sigterm_in_forks()
        signal.signal(signal.SIGTERM, own_handler)  # a preloaded module may have set one
        renew_sigterm_guard()
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})


def renew_sigterm_guard() -> None:
    """Install both parts of the report, if SIGTERM has the default action.

    Call this again after the application's code has run. If that has restored the handler that it found, or has used
    asyncio's, it has left the default action behind.
    """
    if sys.platform != "win32" and _channel is not None:
        if not has_default_action(signal.SIGTERM) or os.getpid() != _guarded_pid:
            return
        set_hidden_handler(signal.SIGTERM, wait_for_verdict)
        faulthandler.unregister(signal.SIGTERM)  # or `register` would assume that its handler is still in place
        faulthandler.register(signal.SIGTERM, _channel, all_threads=False, chain=True)


def seconds_until_sigterm_is_known(error: BaseException | None) -> float:
    """Return how long after a worker's error a SIGTERM to every process may still turn out to be its cause.

    The signals come one by one, and that of a subprocess may be the first.
    """
    is_suspicious = isinstance(error, subprocess.CalledProcessError) and error.returncode in _CODES_OF_SIGTERM
    return TOGETHER_SECONDS if is_suspicious else 0


def is_failure_after_sigterm(error: BaseException) -> bool:
    """In a worker that has just met an error, return whether it has outlasted a SIGTERM to every process.

    It cannot tell if the application has replaced the handler.
    """
    if _channel is None:
        return False
    deadline = time.monotonic() + seconds_until_sigterm_is_known(error)
    while not _was_spared and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
    return _was_spared


def wait_for_verdict(number: int, _frame: object) -> None:
    """Handle SIGTERM: return if this is a worker whose server has got it too, and otherwise end the process."""
    global _was_spared
    if os.getpid() == _guarded_pid and _channel is not None:
        with contextlib.suppress(OSError):
            os.write(_channel, _ASK)
            if os.read(_channel, 1):
                _was_spared = True
                return
    # This is a fork that has inherited the handler, or the channel is gone.
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)


class SigtermCase:
    """What a server knows of the signals of one worker. Times are monotonic.

    Each SIGTERM of the server is an *excuse* for one of the worker, which is then spared. A signal without an excuse is
    *in doubt* until `deadline`, because the server's may still come.

    Attributes:
        channel: The server's end of the socket.
        deadline: When the worker's SIGTERM counts as meant for it alone. It is infinite while there is none in doubt.
        excuse_ends_at: When to call `on_excuse_ended`, or infinity.
    """

    def __init__(self, channel: socket.socket, spared_until: float) -> None:
        if sys.platform == "linux":
            channel.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        self.channel = channel
        self.deadline = math.inf
        self.excuse_ends_at = math.inf
        self._spared_until = spared_until
        """Until then, a further signal is taken for a repetition of the one that was excused."""
        self._has_excuse = False
        """Whether the server has got a SIGTERM that no signal of the worker has matched yet."""
        self._is_excuse_old = False
        """Whether the excuse has waited `EXCUSE_SECONDS`, and so covers only a signal that may be reported late."""
        self._unanswered = 0
        self._expects_ask = False

    def read_report(self) -> tuple[bytes, int | None]:
        """Return a part of a report, which is empty at the end of the socket, and on Linux the id of its sender."""
        if sys.platform != "win32":
            with contextlib.suppress(OSError):
                data, extras, _, _ = self.channel.recvmsg(1 << 16, socket.CMSG_SPACE(_CREDENTIALS.size))
                senders = [_CREDENTIALS.unpack(credentials)[0] for _, _, credentials in extras]
                return data, senders[0] if senders and senders[0] else None
        return b"", None

    def on_server_signal(self, now: float) -> None:
        """Spare the worker the signal that is in doubt, or else the one that is about to come."""
        self._has_excuse = True
        self._is_excuse_old = False
        self.excuse_ends_at = now + EXCUSE_SECONDS
        if self.deadline < math.inf:
            self.deadline = math.inf
            self.on_worker_signal(now)
            self._answer()

    def on_excuse_ended(self, *, is_signal_pending: bool) -> None:
        """Let a later signal count as the worker's alone, unless it has one that it could not take yet."""
        self.excuse_ends_at = math.inf
        self._is_excuse_old = not is_signal_pending

    def on_worker_signal(self, now: float, *, may_be_late: bool = False) -> None:
        """Excuse a SIGTERM of the worker, or else set the `deadline` at which the worker is killed.

        The signal has come just now, unless it `may_be_late`: Python's handler cannot run during a long call into C.
        """
        if self._has_excuse and (may_be_late or not self._is_excuse_old):
            self._has_excuse = False
            self._spared_until = now + TOGETHER_SECONDS
        elif now >= self._spared_until:
            self.deadline = min(self.deadline, now + TOGETHER_SECONDS)

    def on_received(self, data: bytes, now: float) -> None:
        """Take a part of a report. Its ask may come long after its traceback, or without one."""
        has_traceback = bool(data.strip(_ASK))
        if has_traceback or not self._expects_ask:
            self.on_worker_signal(now, may_be_late=not has_traceback)
        self._expects_ask = not data.endswith(_ASK)
        self._unanswered += data.count(_ASK)
        if self.deadline == math.inf:
            self._answer()

    def _answer(self) -> None:
        with contextlib.suppress(OSError):
            self.channel.send(_ASK * self._unanswered)
        self._unanswered = 0

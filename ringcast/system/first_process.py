"""Lets SIGTERM end a server that is still starting as the first process of a container.

Linux delivers a signal to pid 1 only if that process has a handler for it. This module runs before ringcast's other
imports, so it must not import anything large, such as asyncio.
"""

import os
import signal
import sys

_SERVER_COMMANDS = ("up", "gateway")


def exit_on_sigterm_as_server() -> None:
    """Exit with 0 on SIGTERM if this is ``ringcast up`` or ``ringcast gateway``, until the command sets its handler.

    Call it only in pid 1. An application that imports ringcast keeps its signals as they are, and so do the other
    commands, for which 0 would claim success.
    """
    if _is_server_command() and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        # Not `sys.exit`: its exception is ignored if it is raised in a finalizer, and imports run many of those.
        signal.signal(signal.SIGTERM, lambda number, frame: os._exit(0))


def _is_server_command() -> bool:
    if len(sys.argv) < 2 or sys.argv[1] not in _SERVER_COMMANDS:
        return False
    program = sys.argv[0]
    if program == "-m":  # Python is still importing the package of `python -m PACKAGE`
        program = sys.orig_argv[-len(sys.argv)].removeprefix("-m")
    return os.path.basename(program) == "ringcast"

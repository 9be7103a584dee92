"""Has the resource tracker of `multiprocessing` free the shared memory that a process has created and not unlinked.

The tracker is a subprocess, which does that once everybody has closed its pipe. A worker's subprocesses are killed as
soon as the worker exits, so the worker must wait for its tracker.

The tracker would also unlink each segment that the process has only attached to, although its owner still needs it.
It cannot tell the two kinds apart, so an audit hook watches the constructor of `SharedMemory`.
"""

import contextlib
import os
import re
import sys
from collections.abc import Callable
from typing import Any

_TRACKABLE_NAME = re.compile(r"[!-9;-~]+")
"""The names that every version of the tracker's protocol can carry: ASCII, without spaces and colons."""


class SharedSegments:
    """The `SharedMemory` segments that this process opens, on Unix."""

    def __init__(self, folder: str) -> None:
        """Begin to watch. That cannot be undone. `folder` is where the system lists all segments, if it exists."""
        self._folder = folder
        self._pid = os.getpid()
        self._created: set[str] = set()
        self._attached: set[str] = set()

        def on_audit_event(event: str, args: tuple[object, ...]) -> None:
            if event == "mmap.__new__":
                self._on_mapping()

        sys.addaudithook(on_audit_event)

    def _on_mapping(self) -> None:
        caller = sys._getframe(1).f_back  # the frame that the hook has interrupted
        if caller is None or caller.f_globals.get("__name__") != "multiprocessing.shared_memory":
            return
        if caller.f_code.co_qualname == "SharedMemory.__init__":
            names = self._created if caller.f_locals["create"] else self._attached
            names.add(caller.f_locals["self"].name)

    def free(self, kill_subprocesses_except: Callable[[int], None]) -> None:
        """Unlink the segments that this process has created, and that are still tracked. Call it last, at the exit.

        Args:
            kill_subprocesses_except: Gets the tracker's process id. Any other subprocess may hold its pipe open.
        """
        if not self._created or os.getpid() != self._pid:  # a forked child runs its parent's exit functions too
            return
        resource_tracker: Any = sys.modules["multiprocessing.resource_tracker"]
        tracker = resource_tracker._resource_tracker
        if tracker._pid is None:
            return

        # Pools and queues must end first, because they still report to the tracker.
        util: Any = sys.modules["multiprocessing.util"]
        util._exit_function()
        kill_subprocesses_except(tracker._pid)

        for name in self._foreign_names():
            resource_tracker.register(f"/{name}", "shared_memory")  # forgetting an unknown name would be an error
            resource_tracker.unregister(f"/{name}", "shared_memory")
        tracker._stop()

    def _foreign_names(self) -> list[str]:
        """Return the segments that the tracker must leave alone."""
        names = set(self._attached)
        with contextlib.suppress(OSError):  # subprocesses share the tracker, and may have attached to any segment
            names.update(os.listdir(self._folder))
        return [name for name in names - self._created if _TRACKABLE_NAME.fullmatch(name)]

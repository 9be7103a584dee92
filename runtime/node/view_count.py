"""Counts view numbers on in the user's data folder, for a node that has neither a configured store nor a ``data_dir``.

A plain actor's epoch rests on the view number, so it would otherwise start over with each restart. The count is not in
the default store, which a node without durable actors never opens. Projects share it, since it only has to rise.
"""

import asyncio
import contextlib
import hashlib

from ringcast.system.own_threads import run_in_own_thread

from ...discovery.storage.disk import Folder, replace_file
from ...discovery.storage.row_json import counted_on
from ..checkpoints.folders import default_root

_PAUSE = 0.01
"""Seconds between two attempts to lock the folder."""


async def count_on_locally(cluster: str) -> int:
    """Reserve view numbers, and return the highest one before them. Raise `OSError` if the folder is unusable."""
    while True:
        with contextlib.suppress(BlockingIOError):  # another node is starting
            return await run_in_own_thread(_reserve, cluster)
        await asyncio.sleep(_PAUSE)


def _reserve(cluster: str) -> int:
    folder = Folder(default_root().with_name("view-numbers"))
    file = hashlib.sha256(cluster.encode("utf-8", "surrogatepass")).hexdigest()[:16]
    folder.lock()
    try:
        stored = None
        with contextlib.suppress(FileNotFoundError):
            stored = folder.read(file)
        highest, count = counted_on(stored, 0)
        replace_file(folder, file, count)
        return highest
    finally:
        folder.unlock()

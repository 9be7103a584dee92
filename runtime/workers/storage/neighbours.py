"""How a node shares files with its *neighbours*: the other nodes of this user whose folders lie beside its own.

A value has the same file name on every node. So a node that needs one looks for a neighbour's sealed file, and makes a
hard link to it. Each node then removes only its own link, and none depends on the life of another.

Before a node fetches a value from another machine, it puts a *claim* into its folder, and then looks for those of its
neighbours. Of two that do so at once, at least one sees the other. A claim only saves a copy, so one that is not
renewed is simply ignored, and every failure here means that the node fetches the value itself.

Rejected: the blocks of actors' messages, which have no name. They can be opened only while their writer lives, and a
task's result outlives its worker. A store process for each machine, which someone would have to start and supervise.
"""

import contextlib
import os
import time
from pathlib import Path

from ringcast.system.shared_files import is_sealed

from .folders import folders_beside

CLAIM_SECONDS = 2.0
"""A claim counts for this long after it was made or renewed."""

_CLAIM_SUFFIX = ".claim"


def link_to_sealed(path: str) -> bool:
    """Make `path` a link to a neighbour's complete file of that name, and return whether that has worked."""
    for theirs in filter(is_sealed, _paths_beside(path)):
        with contextlib.suppress(OSError):
            os.link(theirs, path)
            if os.path.exists(theirs):  # Otherwise it may have become a spare, and been reused, before the link.
                return True
            os.unlink(path)
    return False


def claim(path: str) -> bool:
    """Claim the fetch of a file, and return True; or return False if a neighbour has claimed it."""
    renew_claim(path)
    if any(map(_is_recent, _paths_beside(path + _CLAIM_SUFFIX))):
        end_claim(path)
        return False
    return True


def renew_claim(path: str) -> None:
    """Make a claim, or renew it."""
    with contextlib.suppress(OSError):
        Path(path + _CLAIM_SUFFIX).touch()


def end_claim(path: str) -> None:
    """Withdraw a claim, if there is one."""
    with contextlib.suppress(OSError):
        os.unlink(path + _CLAIM_SUFFIX)


def _paths_beside(path: str) -> list[str]:
    folder, name = os.path.split(path)
    return [os.path.join(other, name) for other in folders_beside(folder)]


def _is_recent(path: str) -> bool:
    try:
        return abs(time.time() - os.stat(path).st_mtime) < CLAIM_SECONDS
    except OSError:
        return False

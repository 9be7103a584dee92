"""A store's *epoch*, which tells a restored store from the one that was backed up.

A restore goes back in time, and the numbers of the lost items of a list are used again. So the positions that readers
keep outside the store depend on the epoch. It is part of the store's id, and 0 for a store that was never restored.
"""

import os
import re
import uuid

_COPY = re.compile(r"r([0-9a-f]{12})[0-9a-f]{19}")


def epoch_of(store_id: str) -> int:
    """Return the epoch of the store with this id, a number of 48 bits."""
    match = _COPY.fullmatch(store_id)
    return 0 if match is None else int(match[1], 16)


def id_of_copy(source_id: str | None) -> str:
    """Return a new id for a copy of a store, which continues its epoch. None stands for a backup, which begins one."""
    epoch = int.from_bytes(os.urandom(6)) if source_id is None else epoch_of(source_id)
    return f"r{epoch:012x}{uuid.uuid4().hex[-19:]}"


def is_copy(store_id: str) -> bool:
    """Return whether the store with this id was filled from a backup or from another store."""
    return _COPY.fullmatch(store_id) is not None

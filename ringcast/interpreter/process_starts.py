"""Changes what `multiprocessing` sends to a process that it starts with ``spawn`` or ``forkserver``."""

import multiprocessing.reduction
import multiprocessing.spawn
from collections.abc import Callable
from typing import IO, Any, cast


def customize_process_starts(
    first: Callable[[], object], dump: Callable[[object, IO[bytes], int | None], None]
) -> None:
    """Have each new process unpickle the result of `first` before anything else, and pickle its target with `dump`."""
    spawn: Any = multiprocessing.spawn
    get_preparation_data = spawn.get_preparation_data

    def with_first(name: str) -> dict[str, object]:
        return {"ringcast": first(), **get_preparation_data(name)}  # the child ignores keys that it does not know

    spawn.get_preparation_data = with_first
    cast("Any", multiprocessing.reduction).dump = dump


def child_reducers() -> dict[type, Callable[[Any], object]]:
    """Return the reducers that are registered for new processes, as for sockets and for tensors in shared memory."""
    return dict(cast("Any", multiprocessing.reduction.ForkingPickler)._extra_reducers)

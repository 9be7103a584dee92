"""What Dask's local scheduler needs from an executor whose workers are on several machines.

Dask pickles its tasks itself, and by default it shuffles through a folder on the local disk. A worker on another
machine would find that folder empty, and go on without its rows. So all tasks that use one folder run on one node.
"""

import re
from collections.abc import Callable
from typing import Any, cast

import cloudpickle

from ringcast.errors import NOT_SENT, Unreachable

from ....actors.process_wide import process_wide_classes, reduce_process_wide
from ..scheduling.records import TaskOptions

BATCH = "dask.local:batch_execute_tasks"
"""The function that Dask submits, with a list of ``(key, pickled task, …)``."""

SHUFFLES_MAX = 10_000
"""How many shuffles' nodes are remembered."""

_LIBRARY = b"partd"
_FOLDER = re.compile(rb"\w{8}\.partd")
_ADVICE = 'compute it again, or shuffle without files: dask.config.set({"dataframe.shuffle.method": "tasks"})'


class DiskShuffles:
    """The node on which each of a submitter's disk shuffles runs."""

    def __init__(self, eligible_nodes: Callable[[TaskOptions], list[str]]) -> None:
        """`eligible_nodes` returns the nodes that can run tasks with some options, the preferred one first."""
        self._eligible_nodes = eligible_nodes
        self._nodes: dict[bytes, str | None] = {}
        """The node of each shuffle's folder, oldest first; None if that node was lost."""

    def options_for(self, batch: list[Any], options: TaskOptions) -> TaskOptions:
        """Return the options for a batch of Dask's tasks.

        Raises:
            Unreachable: If it uses a folder on a node that is gone.
        """
        # The tasks are pickled already, so the names of their folders are looked for in the bytes.
        pickles = [task[1] for task in batch if type(task[1]) is bytes and _LIBRARY in task[1]]
        if not pickles:
            return options
        eligible = self._eligible_nodes(options)
        nodes = self._nodes
        preferred = eligible[0] if eligible else None
        folders = [folder for pickled in pickles for folder in _FOLDER.findall(pickled)]
        if not folders:  # the task that creates a folder, and removes it in the end
            return options._replace(node=preferred)
        node = next((nodes[folder] for folder in folders if folder in nodes), preferred)
        if node is None or any(nodes.setdefault(folder, node) != node for folder in folders):
            raise Unreachable(f"the node with the files of a Dask shuffle is gone: {_ADVICE}", certainty=NOT_SENT)
        if len(nodes) > SHUFFLES_MAX:
            for oldest in list(nodes)[:-SHUFFLES_MAX]:
                nodes.pop(oldest, None)
        return options._replace(node=node, retries=0)  # a second run would append its rows again

    def lost(self, node: str) -> None:
        """Note that a node's files are gone, even if it returns."""
        known = self._nodes.copy()  # other threads submit tasks meanwhile
        self._nodes.update({folder: None for folder, holder in known.items() if holder == node})


def spare_process_wide_objects() -> None:
    """Make cloudpickle, as Dask calls it, send the environment and the libraries' generators by name."""
    table = cast("Any", cloudpickle).Pickler.dispatch_table
    for cls in process_wide_classes():
        table.setdefault(cls, _reduce)


def _reduce(value: object) -> object:
    return reduce_process_wide(value) or value.__reduce_ex__(4)

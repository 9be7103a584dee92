"""Opens `find`, `count` and `read` on a node."""

from ringcast.errors import NOT_SENT, NodeStopped

from ..durable.indexes.finder import Finder
from .shared import Shared


def open_finder(shared: Shared) -> Finder:
    """Return the `Finder` of a node that runs."""
    if (stopped := shared.router.stopped) is not None:
        raise NodeStopped(f"find, count and read: {stopped}", certainty=NOT_SENT, node=shared.host.node_id)
    shared.router.require_loop("find, count and read")
    return Finder(shared.durable.indexing.indexes)

"""The names that earlier releases gave to ringcast's classes and functions. Pickles and stored data use them."""

from collections.abc import Callable

_STORE_CLASSES = ("Claim", "Claimed", "Outcome", "PromptStore", "Reply", "Store", "Told", "Write", "Written")

CURRENT_NAMES = {
    "ringcast.discovery.dns:Dns": "ringcast.discovery.sources.dns:Dns",
    "ringcast.discovery.multicast:Zeroconf": "ringcast.discovery.sources.multicast:Zeroconf",
    "ringcast.discovery.source:Seeds": "ringcast.discovery.sources.source:Seeds",
    "ringcast.langgraph_tools:LostToolError": "ringcast.langgraph._tools:LostToolError",
    "ringcast.pydantic_ai_waits:_Pending": "ringcast.pydantic_ai._waits:_Pending",
    "ringcast.runtime.client:Client": "ringcast.runtime.clients.client:Client",
    "ringcast.runtime.dead:DeadLetter": "ringcast.runtime.flow.dead_letters:DeadLetter",
    "ringcast.runtime.durable.runs.listing:FoundRun": "ringcast.runtime.durable.workflows.handles.listing:FoundRun",
    "ringcast.runtime.guard:ActorName": "ringcast.runtime.links.authorization:ActorName",
    "ringcast.runtime.guard:Authorize": "ringcast.runtime.links.authorization:Authorize",
    "ringcast.runtime.node:Node": "ringcast.runtime.node.node:Node",
    "ringcast.runtime.register:HasEnded": "ringcast.runtime.registry.registry:HasEnded",
    "ringcast.runtime.supervision:TooManyRestarts": "ringcast.runtime.supervision.errors:TooManyRestarts",
    "ringcast.runtime.tasks.arrays:ArraySharing": "ringcast.runtime.workers.packing.arrays:ArraySharing",
    "ringcast.runtime.tasks.kept:Kept": "ringcast.runtime.workers.kept:Kept",
    "ringcast.runtime.tasks.packing:MissingModule": "ringcast.runtime.workers.packing.packer:MissingModule",
    "ringcast.runtime.tasks.options:TaskKeywords": "ringcast.actors.task_access:TaskKeywords",
    **{f"ringcast.runtime.stores.port:{name}": f"ringcast.runtime.stores:{name}" for name in _STORE_CLASSES},
}
"""Where each class that has moved is today, by its released name. `ringcast` itself has few until they are used."""

RELEASED_NAMES = {current.partition(":")[2]: released for released, current in CURRENT_NAMES.items()}
"""The released names, by the bare name that the class has today."""

FORMER_MODULES = frozenset({"ringcast.runtime.failures", "ringcast.runtime.tasks.packing"})
"""The modules by which pickles name functions that have moved. Each still exists, and only imports its functions.

Nothing that is stored names the one of `tasks`, which serves nodes of 0.12. Until 0.14.
"""


def pickled_as_part_of[F: Callable[..., object]](module: str) -> Callable[[F], F]:
    """Return a decorator that keeps a moved function's name in pickles, so that the release before can load them."""
    assert module in FORMER_MODULES, "the function would otherwise travel by value"

    def decorate(function: F) -> F:
        function.__module__ = module
        return function

    return decorate

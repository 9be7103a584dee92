"""Objects of which every process has its own: the environment, and the generators behind `random.random` and its like.

A copy would carry the sender's credentials to another machine, or make all receivers draw the same numbers. They are
pickled by name, which also covers the methods that are bound to them and the objects that hold them.
"""

import pkgutil
import sys
from typing import Any

_PLACES = {
    "_Environ": (("os", "environ"), ("os", "environb")),
    "Random": (("random", "_inst"), ("faker.generator", "random")),
    "SystemRandom": (("secrets", "_sysrand"),),
    "RandomState": (("numpy.random.mtrand", "_rand"),),
    "Generator": (("torch", "default_generator"),),
}
"""The module and the attribute of each object, by the name of its class."""


def reduce_process_wide(value: object) -> tuple[Any, ...] | None:
    """Return the reduction by name of a process-wide object, and otherwise None. It names nothing of ringcast."""
    for module, name in _PLACES.get(type(value).__name__, ()):
        if getattr(sys.modules.get(module), name, None) is value:
            return pkgutil.resolve_name, (f"{module}:{name}",)
    return None


def process_wide_classes() -> set[type]:
    """Return the classes of the process-wide objects whose libraries are imported."""
    found = [getattr(sys.modules.get(module), name, None) for places in _PLACES.values() for module, name in places]
    return {type(value) for value in found if value is not None}

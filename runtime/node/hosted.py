"""Which of the actor classes that this process has imported a node hosts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ringcast.errors import ConfigError

from ...actors.actor import imported_types
from ...actors.naming import main_module_name
from ...actors.placement import Labels
from ...discovery.messages.fields import HOSTS_MAX

__all__ = ["hosted"]


def hosted(modules: Sequence[str] | None, labels: Mapping[str, str]) -> frozenset[str]:
    """Return the names of the classes that a node hosts.

    Args:
        modules: Those whose classes are wanted, with all that is in their packages; None is every module.
        labels: The node's; a class that asks for others is not hosted.

    Raises:
        ConfigError: If these are more classes than a member can name.
    """
    names = frozenset(
        actor.name
        for actor in imported_types()
        if (modules is None or _is_within(actor.cls.__module__, modules))
        and (
            not isinstance(actor.options.placement, Labels)
            or all(labels.get(name) == value for name, value in actor.options.placement.wanted)
        )
    )
    if len(names) > HOSTS_MAX:
        raise ConfigError(
            f"{len(names)} actor classes are imported, and a node hosts at most {HOSTS_MAX}: Node(hosts=…)"
        )
    return names


def _is_within(module: str, wanted: Sequence[str]) -> bool:
    if module == "__main__":
        module = main_module_name() or module
        if "__main__" in wanted:
            return True
    return any(module == name or module.startswith(f"{name}.") for name in wanted)

"""Keeps `ringcast up MODULE` from running an application's actors without the hooks of the application's own node.

The command makes a node of its own. If the application's node has hooks, such as a middleware that keeps each tenant to
its keys, the same class would run under other rules here. Providers are no such hooks: a node without one does not host
the classes that need it.
"""

import contextlib
import sys
from collections.abc import Generator, Sequence
from types import ModuleType

from ringcast.errors import ConfigError

from ..node.node import Node, made_nodes

HOOKS = ("authorize", "middleware", "carry", "job_initializer")


@contextlib.contextmanager
def refusing_skipped_hooks(modules: Sequence[str]) -> Generator[None]:
    """Raise `ConfigError` after a block of imports if the application has a node with hooks.

    That is one which the block has made, or which a module holds: Django imports some before the command runs.
    """
    before = set(made_nodes)
    yield
    for node in list(made_nodes):
        hooks = [f"{hook}=" for hook in HOOKS if getattr(node._options, hook)]
        if not hooks or node._options.hosts == ():  # a node that hosts nothing sets no rules for any actor
            continue
        skipped = f"has {', '.join(hooks)}, and this command would run the same actors without"
        if (path := _path_of(node, modules)) is not None:
            raise ConfigError(f"the node {path} {skipped}. Add --node {path}")
        if node not in before:
            raise ConfigError(
                f"a node that the imported modules have made {skipped}. "
                "Add --node MODULE:NAME, with a global variable that holds the node, or a function that returns it"
            )


def _path_of(node: Node, preferred: Sequence[str]) -> str | None:
    """Return ``module:name`` for a global variable that holds the node."""
    for module_name in [*preferred, *sys.modules]:
        module = sys.modules.get(module_name)
        if type(module) is ModuleType:  # reading another kind of module may wake one that loads lazily
            for name, value in vars(module).items():
                if value is node:
                    return f"{module_name}:{name}"
    return None

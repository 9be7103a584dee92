"""Recognizes arguments that were written for another release of their handler.

During a deployment, an actor may stay on a node with the old code to finish its steps, while callers already run the
new code. A call that does not fit should then make the actor move, instead of failing; see `LingeringActors.gives_way`.
"""

import functools
from collections.abc import Callable, Sequence
from typing import Any

from ....actors.job_target import without_job_options
from ....actors.messages import Message
from ....actors.run_operations import split_operation
from ....actors.signatures import signature


def takes_arguments(message: Message, args: Sequence[Any], kwargs: dict[str, Any] | None) -> bool:
    """Return whether this node has a message's handler, with parameters for these arguments."""
    if message.function is None:
        return False
    # A `RunHandle` reaches a workflow through messages named like ``handler#status``. The suffix is the operation.
    _, operation = split_operation(message.name)
    if operation not in (None, "start"):
        return True  # The other operations of a run's handle do not take the handler's arguments.
    return _can_bind(message.function, len(args), *without_job_options(kwargs or {}))


@functools.lru_cache(1024)
def _can_bind(method: Callable[..., Any], count: int, /, *keywords: str) -> bool:
    """Return whether a method accepts `count` positional arguments after ``self``, and these keywords.

    It takes the shape of a call and not its values, so that the answer can be cached.
    """
    parameters = signature(method)
    # A decorator may supply the arguments that seem to be missing.
    bind = parameters.bind_partial if hasattr(method, "__wrapped__") else parameters.bind
    try:
        bind(None, *range(count), **dict.fromkeys(keywords))
    except TypeError:
        return False
    return True

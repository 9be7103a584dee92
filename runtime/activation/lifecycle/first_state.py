"""Warns when a durable class gives its state a first value in a way that does not work.

The state is loaded before ``__init__`` runs. An assignment there overwrites the stored state at every activation, and a
class attribute is hidden by the loaded state.
"""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING

from ringcast.interpreter.instructions import first_use_of_attribute

if TYPE_CHECKING:
    from ....actors.actor import Actor
    from ..cell import Cell

_ADVICE = "remove that assignment, and return the first value from a method: `def initial_state(self): return …`"


def check_first_state(cell: Cell, actor: Actor, loaded_state: object) -> None:
    """Check an actor whose ``__init__`` has just returned. It had `loaded_state` before."""
    cls = type(actor)
    if _constructor_discards_state(cls, is_replaced=vars(actor).get("state") is not loaded_state):
        cell.host.log.warning(
            "__init__ assigns self.state, which overwrites the stored state at every activation: use initial_state",
            actor=cell.name,
            advice=_ADVICE,
        )
    if _has_ignored_attribute(cls):
        cell.host.log.warning(
            "the class attribute `state` of a durable actor is ignored: use initial_state",
            actor=cell.name,
            advice=_ADVICE,
        )


def _constructor_discards_state(cls: type, *, is_replaced: bool) -> bool:
    """Return whether ``__init__`` assigns the state without having read it."""
    methods = {name: method for base in reversed(cls.__mro__) for name, method in vars(base).items()}
    del methods["__init__"]  # each class's constructor is judged separately
    uses = [first_use_of_attribute(vars(base).get("__init__"), "state", dict(methods)) for base in cls.__mro__]
    # Only the code shows `self.state = 0` in a new actor, whose state is that very object already.
    if "write" in uses:
        return True
    # Only the object shows an assignment in another method, which the constructor has called.
    return is_replaced and "read" not in uses


def _has_ignored_attribute(cls: type) -> bool:
    """Return whether a class has a plain value named ``state`` that its `initial_state` does not use."""
    value: object = inspect.getattr_static(cls, "state", None)
    is_descriptor = hasattr(type(value), "__get__")
    if value is None or is_descriptor:
        return False
    return first_use_of_attribute(inspect.getattr_static(cls, "initial_state"), "state") != "read"

"""Refuses a durable class that gives its state a first value in a way that does not work.

The state is loaded before ``__init__`` runs. An assignment there would overwrite the stored state at every activation,
and a class attribute is hidden by the loaded state.
"""

import inspect
from typing import Any

from ringcast.interpreter.instructions import first_use_of_attribute

from ....actors.actor import Actor

_ADVICE = "Remove that assignment, and return the first value from a method: `def initial_state(self): return …`"

_WITHOUT_IDENTITY = (type(None), bool, int, float, str, bytes, tuple, frozenset)
"""The types of which a new value may be the very object that was loaded."""


class FirstStateCheck:
    """What the code of one durable class does to its state before the actor starts."""

    def __init__(self, cls: type[Any]) -> None:
        self._cls = cls
        uses = [first_use_of_attribute(vars(base).get("__init__"), "state", self._methods()) for base in cls.__mro__]
        self._constructor_assigns = "write" in uses
        self._constructor_reads = "read" in uses
        self._has_unused_attribute = _has_unused_attribute(cls)

    @classmethod
    def of(cls, actor_class: type[Actor]) -> FirstStateCheck | None:
        """Return the check for a durable class, or None if that has neither a constructor nor such an attribute."""
        has_constructor = actor_class.__init__ is not Actor.__init__
        return cls(actor_class) if has_constructor or _has_unused_attribute(actor_class) else None

    def require_kept(self, actor: Any, loaded_state: object) -> None:
        """Raise `TypeError` unless an actor whose ``__init__`` has just returned still has its `loaded_state`.

        A constructor that has read the state may replace it, for example by a repaired one.
        """
        if actor.__dict__.get("state") is not loaded_state:
            is_discarded = self._constructor_assigns or not self._constructor_reads
        else:  # Only the code shows `self.state = 0` in a new actor, whose state is that very object already.
            is_discarded = self._constructor_assigns and isinstance(loaded_state, _WITHOUT_IDENTITY)
        if is_discarded:
            raise self._assignment_error()
        self._require_attribute_to_agree(actor)

    def require_sound_code(self, actor: Any) -> None:
        """Raise `TypeError` for what the class's code alone shows. The `actor` has not run its ``__init__``."""
        if first_use_of_attribute(self._cls.__init__, "state", self._methods()) == "write":
            raise self._assignment_error()
        self._require_attribute_to_agree(actor)

    def _methods(self) -> dict[str, object]:
        methods = {name: method for base in reversed(self._cls.__mro__) for name, method in vars(base).items()}
        del methods["__init__"]  # each class's constructor is judged separately
        return methods

    def _assignment_error(self) -> TypeError:
        return TypeError(
            f"{self._cls.__qualname__}.__init__ assigns self.state, which would overwrite the stored state at every "
            f"activation. {_ADVICE}"
        )

    def _require_attribute_to_agree(self, actor: Any) -> None:
        if self._has_unused_attribute:
            if inspect.getattr_static(self._cls, "state") != actor.initial_state():
                raise TypeError(f"the class attribute {self._cls.__qualname__}.state would be ignored. {_ADVICE}")
            self._has_unused_attribute = False  # It says no more than `initial_state` does.


def _has_unused_attribute(cls: type) -> bool:
    """Return whether a class has a plain value named ``state`` that its `initial_state` does not use."""
    value: object = inspect.getattr_static(cls, "state", None)
    is_descriptor = hasattr(type(value), "__get__")
    if value is None or is_descriptor:
        return False
    return first_use_of_attribute(inspect.getattr_static(cls, "initial_state"), "state") != "read"

"""`CarriedValuePacker`: packs the values of ``Node(carry=…)`` for a task or for a call of an isolated object."""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from ...activation.turns.carry import IMMUTABLE_TYPES
from .variables import addressed_values

_UNSET: Any = object()


class CarriedValuePacker:
    """Packs the current values of a node's variables as `AddressedValues`. Any thread may use it."""

    def __init__(self, variables: tuple[ContextVar[Any], ...], pack: Callable[[object], bytes]) -> None:
        self.variables = variables
        self._pack = pack
        self._last: tuple[list[tuple[ContextVar[Any], Any]], bytes] = ([(one, _UNSET) for one in variables], b"")
        """The last values that cannot change in place, and their packed form. One request usually makes many calls."""

    def packed(self) -> bytes:
        """Return the packed values, or nothing if no variable is set. Raise `CodecError` if one cannot be pickled."""
        bindings, packed = self._last
        for variable, value in bindings:
            if variable.get(_UNSET) is not value:
                return self._pack_again()
        return packed

    def _pack_again(self) -> bytes:
        values = addressed_values(self.variables)
        packed = self._pack(values) if values else b""
        if all(type(value) in IMMUTABLE_TYPES for _, value in values):
            self._last = [(variable, variable.get(_UNSET)) for variable in self.variables], packed
        return packed

"""`PickledCall`: a call that is made by whoever loads a pickle."""

from collections.abc import Callable
from typing import Any


class PickledCall:
    """Unpickles as ``function(*args)``. The function and the arguments may be such calls themselves."""

    def __init__(self, function: Callable[..., object], *args: object) -> None:
        self._reduction = function, args

    def __call__(self) -> None:
        """Do nothing. A pickler accepts only a callable as the function of a reduction."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle as the call."""
        return self._reduction

"""`Placeholder`: the result of a new step during a look-ahead, in which that step does not run. See `rollbacks`."""

from __future__ import annotations

from collections.abc import Callable, Iterator


class Placeholder:
    """Tolerates what handlers usually do with a result, so that the handler gets to its next step."""

    __slots__ = ("_guess",)

    def __init__(self, guess: Callable[[], bool]) -> None:
        """`guess` is called whenever the handler's path may depend on the value, and returns the truth to assume."""
        self._guess = guess

    def _derive(self, *args: object, **kwargs: object) -> Placeholder:
        return self

    __call__ = __getitem__ = __neg__ = __round__ = _derive
    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = _derive
    __truediv__ = __rtruediv__ = __floordiv__ = __rfloordiv__ = _derive

    def _decide(self, *args: object) -> bool:
        return self._guess()

    __bool__ = __contains__ = __eq__ = __lt__ = __le__ = __gt__ = __ge__ = _decide

    def _count(self) -> int:
        return int(self._guess())

    __hash__ = __len__ = __index__ = _count

    def __getattr__(self, name: str) -> Placeholder:
        """Have every public attribute. Libraries probe for private ones to find out what an object is."""
        if name.startswith("_"):
            raise AttributeError(name)
        return self

    def __iter__(self) -> Iterator[Placeholder]:
        """Yield one item or none."""
        return iter([self] if self._guess() else [])

    def __format__(self, spec: str) -> str:
        """Accept any format."""
        return repr(self)

    def __repr__(self) -> str:
        """Explain the value, in case the handler logs it."""
        return "<the result of a step that has not run>"

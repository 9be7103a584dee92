"""Copies the arguments of a step that is a method of the actor, and notices if the method changes a copy.

A method may put an argument into the state. Without a copy the workflow would then share that object with the state,
but only until it is next replayed, and so could decide differently afterwards.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError

if TYPE_CHECKING:
    from ....codec.codec import Codec

_IMMUTABLE = frozenset({type(None), bool, int, float, str, bytes})


class ArgumentCopies:
    """The arguments of one call of a method.

    Attributes:
        call: The method, bound to the copies.
    """

    __slots__ = ("_codec", "_copies", "call")

    def __init__(self, call: Callable[[], Any], codec: Codec) -> None:
        """Copy the arguments of `call`, which is a `partial` if there are any."""
        self._codec = codec
        self._copies: list[tuple[object, bytes]] = []
        """Each copy, with its encoding before the call."""
        self.call = call
        if isinstance(call, partial):
            method: Callable[..., Any] = call.func
            args = [self._copy(value) for value in call.args]
            keywords = {name: self._copy(value) for name, value in call.keywords.items()}
            self.call = partial(method, *args, **keywords)

    def _copy(self, value: object) -> object:
        if type(value) in _IMMUTABLE:
            return value
        try:
            copy = self._codec.copy(value)
            self._copies.append((copy, self._codec.pack(copy)))
        except CodecError:
            return value  # What cannot be encoded cannot get into the state either.
        return copy

    def has_lost_change(self, result: object) -> bool:
        """Return whether the method has changed a copy, other than the one that it has returned as its `result`."""
        for copy, before in self._copies:
            with contextlib.suppress(CodecError):
                if copy is result or self._codec.pack(copy) == before:
                    continue
            return True
        return False

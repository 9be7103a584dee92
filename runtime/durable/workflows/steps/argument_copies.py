"""Copies the arguments of a step that is a method of the actor, and notices if the method changes a copy.

A method may put an argument into the state. Without a copy the workflow would then share that object with the state,
but only until it is next replayed, and so could decide differently afterwards. The workflow does not see a change
to the copy, so that fails the step, unless the method has returned, stored or sent the copy.
"""

import contextlib
import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError

from ...turn.reference_search import refers_in_any_way_to

if TYPE_CHECKING:
    from ....codec.codec import Codec

_IMMUTABLE = frozenset({type(None), bool, int, float, str, bytes})


class ArgumentCopies:
    """The arguments of one call of a method.

    Attributes:
        call: The method, bound to the copies.
    """

    __slots__ = ("_actor", "_codec", "_copies", "call")

    def __init__(self, call: Callable[[], Any], codec: Codec, actor: object) -> None:
        """Copy the arguments of `call`, which is a `partial` if there are any."""
        self._actor = actor
        self._codec = codec
        self._copies: list[tuple[object, bytes]] = []
        """Each copy, with its encoding before the call, or when it was last stored or sent."""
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

    def note_passed_on(self, value: object) -> None:
        """Accept the changes so far to each copy in a value that the method has stored or sent."""
        for position, (copy, _) in enumerate(self._copies):
            if self._holds(value, copy):
                with contextlib.suppress(CodecError):
                    self._copies[position] = copy, self._codec.pack(copy)

    def has_lost_change(self, result: object) -> bool:
        """Return whether a copy has a change that was not passed on, and that neither `result` nor the state holds."""
        holders = [result, getattr(self._actor, "state", None)]
        for copy, accepted in self._copies:
            with contextlib.suppress(CodecError):
                if self._codec.pack(copy) == accepted:
                    continue
            if not self._holds(holders, copy):
                return True
        return False

    def _holds(self, holder: object, copy: object) -> bool:
        # A search that gave up would fail a correct step. Each holder is stored or sent, which limits its size.
        return refers_in_any_way_to(holder, {id(copy)}, not_through=(), owner=self._actor, limit=sys.maxsize)

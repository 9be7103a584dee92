"""`ResultStamp`: the `TypeStamp` of a function's return type, for the later readers of its stored results.

A stored result has room only for a number, so it has the stamp's digest. A result is an item of a list, and that list
is then stored as a deque whose maximum length is the digest. A step's result has none while its types are the first
that the store's `FieldHistory` knows.
"""

import functools
import inspect
from collections import abc
from collections.abc import Callable
from types import NoneType
from typing import TYPE_CHECKING, Any, cast, get_args, get_origin

import msgpack

from ringcast.errors import CodecError

from ...actors.naming import MAIN_MODULES, main_module_name
from .call_stamp import is_built_in
from .extensions import Code
from .hints import hints_of
from .type_stamp import TypeStamp

if TYPE_CHECKING:
    from .field_history import FieldHistory

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

_REMEDY = "To read it, let the annotation name both types"

_DEQUE_START = b"\x93\xa5deque"
_DIGEST_LENGTH = 4
_SHORT_LISTS = b"\x91\x92"


class ResultStamp:
    """The declared type of one function's result.

    Attributes:
        digest: The stored form. It is 0 if the function declares no result.
    """

    def __init__(self, function: Callable[..., Any] | None) -> None:
        """Describe a function. None stands for unknown code."""
        annotation = Any if function is None or is_built_in(function) else result_annotation(function)
        module = getattr(function, "__module__", "")
        if module in MAIN_MODULES:  # Other processes import the script, as ``ringcast check`` does.
            module = main_module_name() or "__main__"
        name = f"{module}:{getattr(function, '__qualname__', '<unnamed>')}"
        # Several local functions may have one name.
        self._stamp = TypeStamp(annotation, place="" if "<" in name else f"result of {name}")
        self.digest = 0 if annotation is Any else self._stamp.digest

    @staticmethod
    @functools.lru_cache(maxsize=1024)
    def of(function: Callable[..., Any] | None) -> ResultStamp:
        """Return the stamp of a handler's function."""
        return ResultStamp(function)

    @staticmethod
    def of_step(callee: object) -> ResultStamp:
        """Return the stamp of what a step calls. A local function has none, because each execution makes it anew."""
        function = getattr(callee, "__func__", callee)
        is_lasting = inspect.isfunction(function) and "<" not in function.__qualname__
        return ResultStamp.of(function if is_lasting else None)

    def noted_in(self, history: FieldHistory) -> int:
        """Return the digest, for a result that is about to be stored."""
        if self.digest:
            history.note_stamp(self._stamp)
        return self.digest

    def fitted(self, result: Any, stored: int, call: str, history: FieldHistory | None = None) -> Any:
        """Return a result that was stored with the digest `stored`, converted if its type has changed since.

        Raises:
            CodecError: If it does not fit that type, and cannot be converted. The message names the `call`.
        """
        try:
            return self._fitted(result, stored, history)
        except CodecError as error:
            raise CodecError(f"{call} has already run, and does not run again. But {error}") from None

    def stamped_step(self, encoded: bytes, history: FieldHistory) -> bytes:
        """Return the encoded list with a step's result as it is to be recorded."""
        if not self.noted_in(history) or self._stamp.first_in(history) == self._stamp.packed:
            return encoded
        parts = b"".join((_DEQUE_START, encoded, _msgpack.packb(self.digest)))
        return cast("bytes", _msgpack.packb(_msgpack.ExtType(int(Code.CONTAINER), parts)))

    def fitted_step(self, result: Any, recorded: bytes, history: FieldHistory) -> Any:
        """Like `fitted`, for the result that was decoded from the bytes of `stamped_step`."""
        stored = 0 if recorded[0] in _SHORT_LISTS else int.from_bytes(recorded[-_DIGEST_LENGTH:])
        return self._fitted(result, stored, history)

    def _fitted(self, result: Any, stored: int, history: FieldHistory | None) -> Any:
        if not self.digest or stored == self.digest:
            return result
        if history is not None:
            history.note_stamp(self._stamp)
        stamp = self._stamp.of_digest(stored, history) if stored else None
        return self._stamp.fitted(result, stamp, "its result", history=history, remedy=_REMEDY)


def result_annotation(function: Callable[..., Any]) -> Any:
    """Return the declared type of a function's awaited result. That is `Any` if the code expects no result."""
    annotation = hints_of(function).get("return", Any)
    if get_origin(annotation) in (abc.Awaitable, abc.Coroutine) and get_args(annotation):
        annotation = get_args(annotation)[-1]
    return Any if annotation is NoneType else annotation

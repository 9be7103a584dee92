"""`ResultStamp`: a digest of a handler's return type, which is stored with a result for later readers.

A stored result has room only for a number, so this is one digest of the whole `TypeStamp`. It shows that some
declaration has changed, but not which. The result is then converted or refused wherever it does not fit.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
from collections import abc
from collections.abc import Callable
from types import NoneType
from typing import Any, get_args, get_origin

from ringcast.errors import CodecError

from .call_stamp import is_built_in
from .conversion import TypeConversion
from .hints import hints_of
from .type_comparison import TypeComparison
from .type_stamp import TypeStamp

_DIGEST_BYTES = 3

_LOWEST_DIGEST = 1 << 8 * _DIGEST_BYTES
"""A digest also serves as the maximum length of a deque, so it must never be small; see `keyed_calls`."""


class ResultStamp:
    """The declared type of one handler's result.

    Attributes:
        digest: The stored form. It is 0 if the handler declares no result.
    """

    def __init__(self, function: Callable[..., Any] | None) -> None:
        """Describe a handler's function. None stands for unknown code."""
        self._annotation = Any if function is None or is_built_in(function) else result_annotation(function)
        self.digest = self._former_digest = 0
        if self._annotation is not Any:
            stamp = TypeStamp(self._annotation)
            self.digest = _digest_of(stamp.packed)
            self._former_digest = _digest_of(stamp.packed_without_alias_arguments)

    @staticmethod
    @functools.lru_cache(maxsize=1024)
    def of(function: Callable[..., Any] | None) -> ResultStamp:
        """Return the stamp of a handler's function."""
        return ResultStamp(function)

    def fitted(self, result: Any, stored: int, call: str) -> Any:
        """Return a result that was stored with the digest `stored`, converted if its type has changed since.

        Raises:
            CodecError: If it does not fit that type, and cannot be converted. The message names the `call`.
        """
        if stored in (0, self.digest, self._former_digest) or not self.digest:
            return result
        comparison = TypeComparison()
        with contextlib.suppress(Exception):  # Annotations and attributes can run any code.
            result = TypeConversion(comparison, lambda _: True).converted(result, self._annotation)
        if differences := comparison.differences(result, self._annotation, "its result"):
            raise CodecError(
                f"{call} has already run, and does not run again. But {differences[0].description}, and its type has "
                "changed since it was saved. To read it, let the annotation name both types"
            )
        return result


def _digest_of(stamp: bytes) -> int:
    return _LOWEST_DIGEST + int.from_bytes(hashlib.blake2b(stamp, digest_size=_DIGEST_BYTES).digest())


def result_annotation(function: Callable[..., Any]) -> Any:
    """Return the declared type of a function's awaited result. That is `Any` if the code expects no result."""
    annotation = hints_of(function).get("return", Any)
    if get_origin(annotation) in (abc.Awaitable, abc.Coroutine) and get_args(annotation):
        annotation = get_args(annotation)[-1]
    return Any if annotation is NoneType else annotation

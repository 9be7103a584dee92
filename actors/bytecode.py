"""Rejects pickled code from another Python version.

Functions and classes that are pickled by value include their bytecode. Another minor version of Python would run that
bytecode unchecked and crash. So a pickle with code starts with a version *stamp*, which the receiver checks before
loading anything (`unstamped`).

The stamp consists of pickle instructions that compare the versions and raise. A ringcast 0.1.0 node knows nothing of
stamps, but runs these instructions while loading, and so rejects foreign code too.

A 0.1.0 node sends no stamp. Its pickles are accepted if their bytecode is valid here. To find
the bytecode, the pickle is read with a placeholder for every global, so nothing is imported or called.

References:
    Python's documentation of `dis`: "no guarantees are made that bytecode will not be [...] changed between versions".
    cloudpickle's README: "can only be used to send objects between the exact same version of Python".
"""

from __future__ import annotations

import contextlib
import functools
import io
import pickle
import re
import sys
from importlib.util import MAGIC_NUMBER
from typing import Any, NoReturn

from ringcast.errors import CodecError
from ringcast.interpreter.foreign_bytecode import is_native

HERE = "{}.{}".format(*sys.version_info)
"""This interpreter's major and minor version, which determine its bytecode."""

_CODE = b"CodeType"
"""cloudpickle's name for the type of code objects; a search for it also finds code in nested pickles."""

_CODE_NAMED = b"\x8c\x08CodeType", b"X\x08\x00\x00\x00CodeType"
"""`_CODE` as a complete pickled string, in the newer and the older pickle protocols."""

_ADVICE = "use one version on all nodes, or put the code in a module that every node can import"

_STAMP = re.compile(rb"cbuiltins\nexec\nX.{4}from importlib\.util import MAGIC_NUMBER as m #([0-9.]+)\n", re.DOTALL)


@functools.cache
def _stamp() -> bytes:
    source = (
        f"from importlib.util import MAGIC_NUMBER as m #{HERE}\n"
        f"if m!={MAGIC_NUMBER!r}:\n"
        f" import sys\n"
        f" raise ImportError('a function or class came that Python {HERE} has made, and this is Python %d.%d: "
        f"{_ADVICE}'%sys.version_info[:2])"
    ).encode()
    # Push `exec` and the source, call, and pop the result. The real pickle follows.
    return b"cbuiltins\nexec\nX" + len(source).to_bytes(4, "little") + source + b"\x85R0"


def stamped(pickled: bytes) -> bytes:
    """Prefix a pickle with this Python's version stamp if the pickle contains code."""
    return _stamp() + pickled if any(name in pickled for name in _CODE_NAMED) else pickled


def unstamped(pickled: bytes) -> bytes:
    """Check and remove a pickle's version stamp, without loading the pickle.

    Raises:
        CodecError: If the pickle contains code from another Python version.
    """
    stamp = _stamp()
    if pickled.startswith(stamp):
        return pickled[len(stamp) :]
    if (other := _STAMP.match(pickled)) is not None:
        _refuse(f"Python {other[1].decode()}")
    if _CODE in pickled and not all(is_native(*code) for code in _codes_in(pickled)):
        _refuse("another version of Python (its node runs an older ringcast, and does not say which)")
    return pickled


def _refuse(maker: str) -> NoReturn:
    raise CodecError(f"received a function or class that {maker} has made, and this node runs Python {HERE}: {_ADVICE}")


# ---- pickles without a stamp -----------------------------------------------------------------------


def _codes_in(pickled: bytes) -> list[tuple[bytes, int, int, str]]:
    """Return the bytecode, stack size, flags and name of each code object in a pickle."""
    found: list[tuple[bytes, int, int, str]] = []

    class PlaceholderType(type):
        """The placeholder's metaclass. The placeholder is a class because some pickle instructions require one."""

        def __call__(cls, *args: Any, **kwargs: Any) -> Any:
            return anything(*args)

        def __setitem__(cls, key: object, value: object) -> None:
            """Discard the item."""

    def anything(*args: Any) -> Any:
        for arg in args:
            if type(arg) is bytes and _CODE in arg:  # possibly a nested pickle that the real callable would load
                with contextlib.suppress(Exception):
                    found.extend(_codes_in(arg))
        return Placeholder

    class Placeholder(metaclass=PlaceholderType):
        def __new__(cls, *args: Any, **kwargs: Any) -> Any:
            return anything(*args)

        __setstate__ = append = extend = add = staticmethod(anything)

    def named(kind: str) -> Any:
        return take if kind == "CodeType" else Placeholder

    def take(*args: Any) -> Any:
        found.append((args[6], args[4], args[5], args[11]))
        return Placeholder

    class Reader(pickle.Unpickler):
        def find_class(self, module: str, name: str, /) -> Any:
            if name == "_builtin_type":
                return named
            return take if (module, name) == ("types", "CodeType") else Placeholder

        def persistent_load(self, pid: Any, /) -> Any:
            return Placeholder

    Reader(io.BytesIO(pickled)).load()
    return found

"""Rejects pickled code from another Python version.

Functions and classes that are pickled by value include their bytecode. Another minor version of Python would run that
bytecode unchecked and crash. So a pickle with code starts with a version *stamp*, which the receiver checks before
loading anything (`unstamped`).

The stamp consists of pickle instructions that compare the versions and raise. A ringcast 0.1.0 node knows nothing of
stamps, but runs these instructions while loading, and so rejects foreign code too.

A 0.1.0 node sends no stamp. Its pickles are accepted if their bytecode is valid here: every instruction is known, has
the right inline cache size, jumps to the start of an instruction and keeps the stack depth consistent. The standard
library passes this check on its own version; foreign code passes only if it means the same in both versions. To find
the bytecode, the pickle is read with a placeholder for every global, so nothing is imported or called.

References:
    Python's documentation of `dis`: "no guarantees are made that bytecode will not be [...] changed between versions".
    cloudpickle's README: "can only be used to send objects between the exact same version of Python".
"""

from __future__ import annotations

import contextlib
import dis
import functools
import inspect
import io
import opcode
import pickle
import re
import sys
from importlib.util import MAGIC_NUMBER
from types import CodeType
from typing import Any, NoReturn, cast

from ringcast.errors import CodecError

HERE = "{}.{}".format(*sys.version_info)
"""This interpreter's major and minor version, which determine its bytecode."""

_CODE = b"CodeType"
"""cloudpickle's name for the type of code objects; a search for it also finds code in nested pickles."""

_CODE_NAMED = b"\x8c\x08CodeType", b"X\x08\x00\x00\x00CodeType"
"""`_CODE` as a complete pickled string, in the newer and the older pickle protocols."""

_ADVICE = "use one version on all nodes, or put the code in a module that every node can import"

_STAMP = re.compile(rb"cbuiltins\nexec\nX.{4}from importlib\.util import MAGIC_NUMBER as m #([0-9.]+)\n", re.DOTALL)

_TERMINATORS = frozenset(
    {
        "INTERPRETER_EXIT",
        "JUMP_BACKWARD",
        "JUMP_BACKWARD_NO_INTERRUPT",
        "JUMP_FORWARD",
        "RAISE_VARARGS",
        "RERAISE",
        "RETURN_CONST",
        "RETURN_VALUE",
    }
)
"""Instructions that never fall through to the next instruction."""

_SUSPENDS = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR

_STOP_ITERATION = bytes((173, 3, 119, 1))
"""The last instructions of a Python 3.12 generator. Python 3.11 never emits these bytes, and would read a jump."""

_ENDS_OTHERWISE = {(3, 11): True, (3, 12): False}.get(sys.version_info[:2])
"""True if a generator with `_STOP_ITERATION` is foreign, False if a generator without it is, None for no rule."""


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


def is_native(code: bytes, stack: int, flags: int, name: str) -> bool:
    """Return whether bytecode is valid for this Python version.

    Args:
        code: A code object's ``co_code``.
        stack: Its ``co_stacksize``.
        flags: Its ``co_flags``.
        name: Its ``co_name``.
    """
    return _passes_self_test() and _is_consistent(code, stack, flags, name)


@functools.cache
def _passes_self_test() -> bool:
    """Return whether the rules accept this interpreter's own bytecode; a future Python may need other rules."""
    samples = (_stamp.__wrapped__, stamped, unstamped, _codes_in, _decode, _is_consistent, _sample)
    codes = [cast("CodeType", cast("Any", sample).__code__) for sample in samples]
    return all(_is_consistent(code.co_code, code.co_stacksize, code.co_flags, code.co_name) for code in codes)


async def _sample(values: Any) -> Any:
    """Provide asynchronous instructions for the self-test; never called."""
    async with values as value:
        async for one in value:
            yield await one


def _decode(code: bytes) -> dict[int, tuple[int, int, int]] | None:
    """Map each instruction's offset to its opcode, argument and end; return None if the bytecode is malformed."""
    steps: dict[int, tuple[int, int, int]] = {}
    begin = at = high = 0
    while at < len(code):
        number, arg = code[at], code[at + 1] | high
        name = opcode.opname[number]
        if opcode.opmap.get(name) != number or name == "CACHE":
            return None
        end = at + 2 + 2 * _cache_entries(number, name)
        if end > len(code) or any(code[at + 2 : end]):
            return None
        if name == "EXTENDED_ARG":
            high = arg << 8
        else:
            steps[begin] = number, arg, end
            begin, high = end, 0
        at = end
    return steps


def _cache_entries(number: int, name: str) -> int:
    """Return the number of inline cache entries that follow an instruction."""
    room: Any = cast("Any", opcode)._inline_cache_entries
    return int(room.get(name, 0) if hasattr(room, "get") else room[number])  # by name from Python 3.13 on


def _is_consistent(code: bytes, stack: int, flags: int, name: str) -> bool:
    """Return whether jump targets and stack depths are consistent along all branches."""
    steps = _decode(code) if len(code) % 2 == 0 else None
    if steps is None or all(opcode.opname[number] != "RESUME" for number, _, _ in steps.values()):
        return False
    if flags & _SUSPENDS and name != "<lambda>" and (_STOP_ITERATION in code) is _ENDS_OTHERWISE:
        return False
    depths: dict[int, int] = {}
    branches = [(0, 0)]
    while branches:
        at, depth = branches.pop()
        if at in depths:
            if depths[at] != depth:
                return False
            continue
        if at not in steps or not 0 <= depth <= stack:
            return False
        depths[at] = depth
        number, arg, end = steps[at]
        step = opcode.opname[number]
        if step == "RETURN_GENERATOR":
            branches.append((end, depth + 1))  # resuming pushes the value that was sent
            continue
        argument = arg if number >= opcode.HAVE_ARGUMENT else None
        if "JUMP" in step or step in ("FOR_ITER", "SEND"):
            to = end - 2 * arg if "BACKWARD" in step else end + 2 * arg
            branches.append((to, depth + dis.stack_effect(number, argument, jump=True)))
        if step not in _TERMINATORS:
            branches.append((end, depth + dis.stack_effect(number, argument, jump=False)))
        elif step == "RETURN_VALUE" and depth != 1:
            return False
    return True

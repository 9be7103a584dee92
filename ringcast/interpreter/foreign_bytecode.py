"""Tells whether bytecode was made for this version of Python, which would crash on that of another.

Bytecode counts as native if every instruction is known, has the right inline cache size, jumps to the start of an
instruction and keeps the stack depth consistent. The standard library passes this check on its own version. Foreign
code passes only if it means the same in both versions.
"""

from __future__ import annotations

import dis
import functools
import inspect
import opcode
import sys
from types import CodeType
from typing import Any, cast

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
    samples = (is_native, _decode, _cache_entries, _is_consistent, _passes_self_test.__wrapped__, _sample)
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
        number = code[at]
        arg = code[at + 1] | high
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
            begin = end
            high = 0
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

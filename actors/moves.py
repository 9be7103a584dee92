"""Bytecode analysis that finds handlers simple enough to run without the full set-up of a turn.

``async def total(self): return self._total`` only *moves* values: it returns or stores arguments, constants and plain
attributes. It uses no call, operator, subscript or property, so no code can observe its task, context, turn or stack
depth. Its effects are complete when it returns, and it is safe to run twice. (A value that it drops may have a
finalizer, but finalizers can run anywhere.)

``async def add(self, n): self._total += n`` also *computes*: it uses operators or subscripts. These may call methods of
the values, which cannot await but can read context variables, as `Decimal` does. Such a handler needs a clean context,
but no turn in that context.

Each handler is analysed once per class. Unknown instructions count as unsafe: a mistake would show a handler its
caller's context variables, to save a few hundred nanoseconds.

References:
    Python documentation, "dis". The instructions differ between versions, so the tests run under each version.
"""

from __future__ import annotations

import dis
from collections.abc import Iterator
from enum import IntEnum
from inspect import CO_COROUTINE, getattr_static
from types import FunctionType, MemberDescriptorType
from typing import Any


class Reach(IntEnum):
    """How much a handler's code can do. Each level includes the lower levels."""

    MOVES = 0
    COMPUTES = 1
    ANYTHING = 2


_MOVES = {
    "RETURN_GENERATOR": (0, 1),
    "RESUME": (0, 0),
    "NOP": (0, 0),
    "POP_TOP": (1, 0),
    "LOAD_CONST": (0, 1),
    "LOAD_FAST": (0, 1),
    "STORE_FAST": (1, 0),
    "LOAD_ATTR": (1, 1),
    "STORE_ATTR": (2, 0),
    "RETURN_VALUE": (1, 0),
    "RETURN_CONST": (0, 0),
    "RERAISE": (0, 0),
}
"""Instructions that run no other code, with the number of values that each pops and pushes.

Attribute instructions qualify only for plain attributes of the actor itself.
"""

_COMPUTES = {
    "BINARY_OP": (2, 1),
    "BINARY_SUBSCR": (2, 1),
    "STORE_SUBSCR": (3, 0),
    "COMPARE_OP": (2, 1),
    "CONTAINS_OP": (2, 1),
    "IS_OP": (2, 1),
    "UNARY_NEGATIVE": (1, 1),
    "UNARY_INVERT": (1, 1),
    "UNARY_NOT": (1, 1),
    "TO_BOOL": (1, 1),
}
"""Instructions that can run only methods of their operands, with the number of values that each pops and pushes."""

_LIKE = {"LOAD_FAST_BORROW": "LOAD_FAST", "LOAD_SMALL_INT": "LOAD_CONST", "LOAD_COMMON_CONSTANT": "LOAD_CONST"}
"""Instructions of Python 3.14 and later, mapped to their older equivalents."""

_PAIRS = {
    "LOAD_FAST_LOAD_FAST": ("LOAD_FAST", "LOAD_FAST"),
    "LOAD_FAST_BORROW_LOAD_FAST_BORROW": ("LOAD_FAST", "LOAD_FAST"),
    "STORE_FAST_LOAD_FAST": ("STORE_FAST", "LOAD_FAST"),
    "STORE_FAST_STORE_FAST": ("STORE_FAST", "STORE_FAST"),
}

_ACCESSES = ("__getattribute__", "__getattr__", "__setattr__")
"""Methods with which a class intercepts attribute access."""


def reach_of(function: object, cls: type[Any]) -> Reach:
    """Return the lowest `Reach` that the bytecode of a handler of `cls` guarantees."""
    if not isinstance(function, FunctionType):
        return Reach.ANYTHING
    code = function.__code__
    if not code.co_flags & CO_COROUTINE or not code.co_argcount:
        return Reach.ANYTHING
    if any(getattr_static(cls, access, None) is not getattr_static(object, access, None) for access in _ACCESSES):
        return Reach.ANYTHING
    reach = Reach.MOVES
    own = code.co_varnames[0]
    stack: list[bool] = []  # for each value, whether it is the actor itself
    for name, argument in _instructions(function):
        if name == "COPY":
            stack.append(stack[-int(str(argument))])
            continue
        if name == "SWAP":
            other = -int(str(argument))
            stack[-1], stack[other] = stack[other], stack[-1]
            continue
        if name in _COMPUTES:
            reach = Reach.COMPUTES
        elif name in ("LOAD_ATTR", "STORE_ATTR"):
            if not (stack[-1] and _is_plain(cls, str(argument))):
                return Reach.ANYTHING
        elif name not in _MOVES or (name == "STORE_FAST" and argument == own):
            return Reach.ANYTHING
        takes, puts = _MOVES.get(name) or _COMPUTES[name]
        del stack[len(stack) - takes :]
        stack += [name == "LOAD_FAST" and argument == own] * puts
    return reach


def _instructions(function: FunctionType) -> Iterator[tuple[str, object]]:
    """Yield each instruction's name and argument, splitting the combined instructions of Python 3.13 and later."""
    for instruction in dis.get_instructions(function):
        name, argument = instruction.opname, instruction.argval
        if name in _PAIRS:
            yield from zip(_PAIRS[name], argument, strict=True)
        elif name == "CALL_INTRINSIC_1" and instruction.argrepr == "INTRINSIC_STOPITERATION_ERROR":
            yield "NOP", None  # ends every coroutine since Python 3.12
        else:
            yield _LIKE.get(name, name), argument


def _is_plain(cls: type[Any], name: str) -> bool:
    """Return whether getting and setting an instance attribute runs no user code."""
    found: object = getattr_static(cls, name, None)
    kind = type(found)
    return kind is MemberDescriptorType or not any(
        hasattr(kind, access) for access in ("__get__", "__set__", "__delete__")
    )

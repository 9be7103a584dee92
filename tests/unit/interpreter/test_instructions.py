"""What a function's instructions say about the attributes and modules that it uses."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator
from types import SimpleNamespace
from typing import Any

import pytest

from ringcast.interpreter.frames import call_path
from ringcast.interpreter.instructions import (
    attributes_assigned_by,
    attributes_read_by,
    caller_has_just_read,
    first_use_of_attribute,
    has_implementation,
    imports_in,
    is_in_finally,
)


@pytest.mark.parametrize(
    ("source", "attributes"),
    [
        ("lambda state: state.a + state.b.c", {"a", "b"}),
        ("lambda state: 1", set[str]()),
        ("lambda state: len(state)", None),
        ("lambda state: (lambda: state.a)()", None),
        ("lambda state: locals()['state'].a", None),
        ("lambda: 1", None),
        ("len", None),
    ],
)
def test_attributes_are_listed_only_if_the_parameter_has_no_other_use(source: str, attributes: set[str] | None) -> None:
    assert attributes_read_by(eval(source)) == attributes


def test_assignments_are_found_also_in_a_frozen_class() -> None:
    def plain(self: Any) -> None:
        self.total = self.price + len("text")

    def frozen(self: Any) -> None:
        object.__setattr__(self, "total", 1)

    assert list(attributes_assigned_by(plain)) == ["total"]
    assert list(attributes_assigned_by(frozen)) == ["total"]
    assert list(attributes_assigned_by(len)) == []


def test_imports_are_found_in_inner_functions() -> None:
    code = compile("import a\ndef f():\n    from b.c import d\ndef g(): pass", "shop.py", "exec")
    assert set(imports_in(code)) == {"a", "b.c", "b.c.d"}


def test_a_test_of_an_attribute_is_told_from_one_of_a_variable() -> None:
    class Items:
        def __bool__(self) -> bool:
            return caller_has_just_read(owner, "items")

    owner = SimpleNamespace(items=Items())
    other = SimpleNamespace(items=owner.items)
    alias = owner.items
    assert (1 if owner.items else 0) == 1
    assert (1 if other.items else 0) == 0
    assert (1 if alias else 0) == 0


@pytest.mark.parametrize(
    ("body", "use"),
    [
        ("self.state = 0", "write"),
        ("self.state = state", "write"),
        ("self.state = []; return lambda: self", "write"),
        ("self.state += 1", "read"),
        ("self.state = getattr(self, 'state', 0)", "read"),
        ("state.state = self", None),
    ],
)
def test_the_first_use_of_an_attribute_is_found(body: str, use: str | None) -> None:
    names: dict[str, Any] = {}
    exec(f"def method(self, state): {body}", names)
    assert first_use_of_attribute(names["method"], "state") == use


def test_a_declaration_has_no_implementation() -> None:
    def described() -> None:
        """Subclasses implement this."""

    async def passing() -> None:
        pass

    def raising() -> None:
        raise NotImplementedError("subclasses implement this")

    def constant() -> int:
        return 0

    functions: list[object] = [described, passing, raising, constant, print]
    assert [has_implementation(function) for function in functions] == [False, False, False, True, True]


class Probe:
    """Notes for each of its awaits whether it counts as cleaning up."""

    def __init__(self) -> None:
        self.answers: list[tuple[bool, bool]] = []

    async def expect(self, expected: bool) -> bool:
        self.answers.append((expected, any(is_in_finally(*place) for place in call_path())))
        return len(self.answers) % 3 != 0

    @contextlib.asynccontextmanager
    async def block(self, expected: bool) -> AsyncGenerator[None]:
        await self.expect(expected)
        yield
        await self.expect(True)

    async def items(self, expected: bool) -> AsyncGenerator[bool]:
        yield await self.expect(expected)


STATEMENTS = [
    "await probe.expect(expected)",
    "while await probe.expect(expected): pass",
    "async with probe.block(expected): await probe.expect(expected)",
    "async with probe.block(expected), probe.block(expected) as _: await probe.expect(expected)",
    "with contextlib.suppress(KeyError), contextlib.nullcontext(await probe.expect(expected)): pass",
    "async for _ in probe.items(expected): await probe.expect(expected)",
    "[await probe.expect(expected) for _ in 'ab']",
    "[one async for _ in probe.items(expected) async for one in probe.items(expected)]",
    "return await probe.expect(expected) if expected else await probe.expect(expected)",
]
PLACES = {
    "{}": False,
    "try:\n  {}\n finally:\n  str()": False,
    "try:\n  str()\n except KeyError:\n  pass\n else:\n  {}": False,
    "try:\n  str()\n finally:\n  str()\n {}": False,
    "try:\n  str()\n finally:\n  {}": True,
    "for _ in 'ab':\n  try:\n   continue\n  finally:\n   {}": True,
    "with contextlib.nullcontext():\n  try:\n   return str()\n  finally:\n   {}": True,
    "try:\n  str()\n finally:\n  try:\n   {}\n  except KeyError:\n   pass": True,
}


@pytest.mark.filterwarnings("ignore:'return' in a 'finally' block")
@pytest.mark.parametrize("statement", STATEMENTS)
def test_a_finally_is_recognised_without_an_exception(statement: str) -> None:
    for place, expected in PLACES.items():
        names: dict[str, Any] = {"contextlib": contextlib}
        exec(f"async def handler(probe, expected):\n {place.format(statement)}", names)
        probe = Probe()
        with pytest.raises(StopIteration):
            names["handler"](probe, expected).send(None)
        assert {wanted == found for wanted, found in probe.answers} == {True}, place

"""What a function's instructions say about the attributes and modules that it uses."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from ringcast.interpreter.instructions import (
    attributes_assigned_by,
    attributes_read_by,
    caller_has_just_read,
    first_use_of_attribute,
    has_implementation,
    imports_in,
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

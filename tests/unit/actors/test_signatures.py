"""Actor classes may use annotations that cannot be resolved at run time.

Python 3.14 evaluates annotations in `inspect.signature`. These tests emulate that on older versions.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from enum import Enum
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from ringcast import Actor, DurableActor, props
from ringcast.actors import signatures
from ringcast.actors.actor import actor_type

if TYPE_CHECKING:
    from decimal import Decimal

    Reason = str

as_it_was = inspect.signature


class Format(Enum):
    VALUE = 1
    FORWARDREF = 3


def evaluating(function: Callable[..., Any], *, annotation_format: Format = Format.VALUE) -> inspect.Signature:
    """Emulate `inspect.signature` of Python 3.14."""
    found = as_it_was(function)
    if annotation_format is Format.VALUE:
        known: dict[str, Any] = getattr(function, "__globals__", {})
        for parameter in found.parameters.values():
            if isinstance(parameter.annotation, str):
                eval(parameter.annotation, known)
    return found


@pytest.fixture(autouse=True)
def rules_of_314(monkeypatch: pytest.MonkeyPatch) -> None:
    if sys.version_info >= (3, 14):
        return
    monkeypatch.setattr(inspect, "signature", evaluating)
    monkeypatch.setitem(sys.modules, "annotationlib", SimpleNamespace(Format=Format))
    monkeypatch.setattr(signatures, "sys", SimpleNamespace(version_info=(3, 14)))


def test_signature_evaluates_annotations_in_these_tests() -> None:
    def price(of: Decimal) -> None: ...

    if sys.version_info < (3, 14):
        with pytest.raises(NameError, match="Decimal"):
            inspect.signature(price)


def test_a_constructor_and_a_hook_name_a_class_that_is_imported_for_type_checkers_only() -> None:
    class Shop(Actor):
        def __init__(self, price: Decimal, owner: Later) -> None:
            self._price = price

        async def on_stop(self, reason: Reason) -> None: ...

    assert actor_type(Shop).required == ("price", "owner")
    assert props(Shop, 1, owner=None).args == (1,)  # type: ignore[arg-type]


def test_a_state_is_made_without_arguments_whatever_its_annotations_name() -> None:
    class Prices:
        def __init__(self, first: Decimal | None = None) -> None:
            self.first = first

    class Shop(DurableActor[Prices], name="tests.ShopOfDecimals"):
        async def price(self) -> None: ...

    assert "price" in actor_type(Shop).messages


class Later: ...

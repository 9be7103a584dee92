"""Actor classes may use annotations that cannot be resolved at run time."""

import inspect
from dataclasses import InitVar, dataclass, field
from typing import TYPE_CHECKING

import msgspec
import pytest

from ringcast import Actor, ConfigError, DurableActor, Node, props
from ringcast.actors.actor import actor_type
from ringcast.runtime.codec.dataclass_kind import _init_variable_defaults

if TYPE_CHECKING:
    from decimal import Decimal

    from ringcast import Call

    Reason = str


def test_signature_evaluates_annotations_in_these_tests() -> None:
    def price(of: Decimal) -> None: ...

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


def test_a_struct_is_a_state_whatever_its_annotations_name() -> None:
    class Prices(msgspec.Struct):
        lowest: Decimal | None = None
        seen: list[Decimal] = []

    class Offer(msgspec.Struct, kw_only=True):
        lowest: Decimal | None = None
        price: Decimal

    class Bid(msgspec.Struct):
        price: Decimal

    class Market(DurableActor[Prices]): ...

    with pytest.raises(TypeError, match="Offer cannot be made without arguments"):

        class Seller(DurableActor[Offer]): ...

    with pytest.raises(TypeError, match="Bid cannot be made without arguments"):

        class Buyer(DurableActor[Bid]): ...


def test_a_middleware_names_the_type_of_its_call_for_type_checkers_only() -> None:
    async def passing(call: Call, proceed: Later) -> None: ...

    Node(middleware=[passing])
    with pytest.raises(ConfigError, match="takes"):
        Node(middleware=[test_signature_evaluates_annotations_in_these_tests])


def test_a_record_computes_a_new_field_whatever_its_post_init_names() -> None:
    @dataclass
    class Priced:
        discount: InitVar[Decimal | None] = None
        total: int = field(init=False)

        def __post_init__(self, discount: Decimal | None) -> None:
            self.total = 1

    assert _init_variable_defaults(Priced) == [None]


class Later: ...

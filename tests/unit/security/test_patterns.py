"""The calls that a credential's patterns allow and deny."""

import pytest

from ringcast.security.identity import CLIENT, NODE, Identity, Role
from ringcast.security.patterns import last_part, wider_pattern

NESTED = "shop.main:Shop.Admin"
BY_VALUE = "notebook:Cart@0123456789abcdef"


@pytest.mark.parametrize(
    ("name", "called"),
    [
        ("shop.carts:Cart", "Cart"),
        (NESTED, "Shop.Admin"),
        (BY_VALUE, "Cart"),
        ("shop.Basket", "Basket"),
        ("Basket", "Basket"),
        ("shop@home", "shop@home"),
    ],
)
def test_a_class_is_called_by_the_last_part_of_its_name(name: str, called: str) -> None:
    assert last_part(name) == called


@pytest.mark.parametrize("role", [CLIENT, NODE])
@pytest.mark.parametrize(
    ("pattern", "opened", "closed"),
    [
        # One class, however it is named, and no other whose name goes on from there.
        ("Shop.*", ["shop.main:Shop", "other:Shop", "Shop", "eu.Shop"], [NESTED, "Shop.Admin", "shop.main:ShopAdmin"]),
        ("shop.main:Shop.*", ["shop.main:Shop"], [NESTED, "other:Shop", "Shop"]),
        ("cart.*", ["cart", "shop.cart"], ["cart.admin", "cart.tools:Admin", "cart:Admin"]),
        ("Basket.*", ["shop.Basket", "shop.carts:Basket"], ["shop.Basket.Old", "shop.carts:Basket.Old"]),
        ("shop.Basket.*", ["shop.Basket"], ["shop.BasketAdmin", "eu.shop.Basket"]),
        ("Shop.Admin.*", [NESTED], ["shop.main:Shop", "shop.main:Admin"]),
        ("Shop.wipe", ["shop.main:Shop"], [NESTED]),
        ("Cart.*", ["shop.carts:Cart", BY_VALUE], ["shop.carts:Till"]),
        # A prefix in lower case, for the classes that were named with it.
        ("shop.*", ["shop.Cart", "shop.eu.Cart"], ["shop.cart", "shop.main:Shop", "shopping.Cart", "eu.shop.Cart"]),
        ("shop.wipe", [], ["shop.Cart"]),
        # A star for classes is one for all that it fits.
        ("*.*", ["shop.main:Shop", NESTED, "shop.Basket"], []),
        ("*.wipe", ["shop.main:Shop", NESTED, "shop.Basket"], []),
        ("shop.*.*", ["shop.Basket", "shop.carts:Cart"], ["Basket", "eu.shop.Basket"]),
        ("shop.main:*.*", ["shop.main:Shop", NESTED], ["shop.other:Shop"]),
        # Without a dot between class and method a pattern is for both at once.
        ("*", ["shop.main:Shop", NESTED, "shop.Basket"], []),
        ("Cart*", ["shop.carts:Cart", "shop.carts:Carts"], ["shop.carts:Till"]),
        ("shop.carts:*", ["shop.carts:Cart"], ["shop.main:Shop"]),
        ("Cart", [], ["shop.carts:Cart"]),
    ],
)
def test_a_pattern_opens_the_classes_that_it_names(
    pattern: str, opened: list[str], closed: list[str], role: Role
) -> None:
    holder = Identity(role, "shop", "till", b"", (pattern,))
    assert [name for name in [*opened, *closed] if holder.may(name, "wipe")] == opened


def test_a_pattern_opens_the_messages_that_it_names() -> None:
    holder = Identity(CLIENT, "shop", "till", b"", ("Cart.add*", "Till.open"))
    assert [name for name in ("add", "add_all", "wipe") if holder.may("shop.carts:Cart", name)] == ["add", "add_all"]
    assert [name for name in ("open", "open_all") if holder.may("shop.Till", name)] == ["open"]


def test_a_pattern_that_names_a_package_has_a_wider_one() -> None:
    assert wider_pattern(["Till.*", "shop.*"], "shop.carts:Cart") == "shop.*.*"
    assert wider_pattern(["Shop.*", "till.*"], "Shop.Admin") is None

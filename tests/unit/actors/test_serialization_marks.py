"""Whatever hides or masks a field, at any depth of a state's type, is found as a mark."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any

import pydantic
import pytest

from ringcast.actors.serialization_marks import marks_in

if TYPE_CHECKING:
    from decimal import Decimal


class Contact(pydantic.BaseModel):
    email: str = pydantic.Field(exclude=True)
    tokens: list[pydantic.SecretStr]
    friends: list[Contact]
    card: str

    @pydantic.field_serializer("card")
    def mask(self, card: str) -> str:
        return card[-4:]


@dataclass
class Customer:
    price: Decimal
    email: Annotated[str, pydantic.Field(exclude=True)]
    contacts: dict[str, Contact | None]


class Unmarked(pydantic.BaseModel):
    count: Annotated[int, pydantic.Field(gt=0, alias="number")]


OF_CUSTOMER = {("Customer.email", "excluded")}
OF_CONTACT = {("Contact.email", "excluded"), ("Contact.tokens", "secret"), ("Contact.card", "serialized by mask")}


@pytest.mark.parametrize(
    ("hint", "outside_nested_records", "everywhere"),
    [
        (Customer, set[Any](), OF_CUSTOMER | OF_CONTACT),
        (Annotated[Contact, pydantic.Field(exclude=True)], {("", "excluded")}, {("", "excluded")} | OF_CONTACT),
        (list[Contact], set[Any](), OF_CONTACT),
        (Unmarked, set[Any](), set[Any]()),
    ],
)
def test_marks(hint: Any, outside_nested_records: set[Any], everywhere: set[Any]) -> None:
    assert marks_in(hint, enters_records=False) == outside_nested_records
    assert marks_in(hint, enters_records=True) == everywhere

"""The work that every system's handlers do, and the pydantic model that they pass."""

from datetime import UTC, datetime
from uuid import UUID

from pydantic import BaseModel


def price(cents: int) -> int:
    """Do what a small handler does: an ``if`` and a call."""
    if cents < 0:
        raise ValueError(cents)
    return abs(cents)


class Order(BaseModel):
    id: UUID
    number: int
    customer: str
    email: str
    cents: int
    weight: float
    is_paid: bool
    placed: datetime
    tags: list[str]
    note: str | None


ORDER = Order(
    id=UUID(int=2**100),
    number=1042,
    customer="Ann Example",
    email="ann@example.org",
    cents=2450,
    weight=0.75,
    is_paid=True,
    placed=datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC),
    tags=["tea", "gift"],
    note=None,
)

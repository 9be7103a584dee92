"""A value as applications keep it: a conversation of nested messages, as pydantic's models and as dataclasses."""

import random
import uuid
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any

from pydantic import BaseModel


class Role(Enum):
    USER = "user"
    MODEL = "model"


class Part(BaseModel):
    kind: str
    text: str


class Message(BaseModel):
    id: uuid.UUID
    role: Role
    at: datetime
    cost: Decimal
    parts: list[Part]


class History(BaseModel):
    reads: int = 0
    messages: list[Message] = []


@dataclass
class PlainPart:
    kind: str
    text: str


@dataclass
class PlainMessage:
    id: uuid.UUID
    role: Role
    at: datetime
    cost: Decimal
    parts: list[PlainPart]


@dataclass
class PlainHistory:
    reads: int = 0
    messages: list[PlainMessage] = field(default_factory=list[PlainMessage])


KINDS: dict[str, tuple[Any, Any, Any]] = {
    "models": (History, Message, Part),
    "dataclasses": (PlainHistory, PlainMessage, PlainPart),
}


def conversation(kind: str, length: int) -> Any:
    """Return a conversation whose messages each take about 360 bytes as JSON."""
    history, message, part = KINDS[kind]
    rng, began = random.Random(length), datetime(2026, 1, 2, tzinfo=UTC)

    def one() -> Any:
        parts = [part(kind="text", text=rng.randbytes(75).hex()), part(kind="tool", text=rng.randbytes(20).hex())]
        at = began + timedelta(hours=rng.random())
        return message(id=uuid.UUID(bytes=rng.randbytes(16)), role=Role.USER, at=at, cost=Decimal("0.12"), parts=parts)

    return history(messages=[one() for _ in range(length)])


SENT = {kind: conversation(kind, 50) for kind in KINDS}
"""The values that remote calls carry each way."""

TALKERS = 16
"""The callers of those calls."""

"""A JSON number arrives in a `Decimal` with all its digits, or is refused."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Any

import httpx
import msgspec
import pytest
from pydantic import BaseModel, Field, model_validator

import ringcast
from ringcast import Actor, handler
from ringcast.http import gateway
from tests.unit.runtime.http.gateway.shop import browser, problem
from tests.unit.runtime.places import Place

LONG = "12345678901234567.89"


class Invoice(BaseModel, strict=True):
    amount: Annotated[Decimal, Field(gt=0, decimal_places=2)]

    @model_validator(mode="before")
    @classmethod
    def unchanged(cls, data: Any) -> Any:
        return data


@dataclass
class Position:
    amount: Decimal | None


class Receipt(msgspec.Struct):
    amount: Decimal


class Fee:
    def __init__(self, amount: Decimal) -> None:
        self.amount = amount


def amount_of(fee: Fee) -> Decimal:
    return fee.amount


ringcast.register(Fee, name="decimals.Fee", dump=amount_of, load=Fee)


class Refund(BaseModel):
    positions: list[Position]
    weight: float

    def __init__(self, **fields: Any) -> None:
        super().__init__(**fields)


class Till(Actor, expose=True):
    @handler(read_only=True)
    async def plain(self, amount: Decimal, weights: list[float] | None = None) -> str:
        return str(amount)

    @handler(read_only=True)
    async def nested(self, invoice: Invoice, positions: dict[str, list[Position]], receipt: Receipt, fee: Fee) -> Any:
        return [str(one.amount) for one in (invoice, positions["1.5"][0], receipt, fee)]

    async def refund(self, refund: Refund, count: int | Decimal) -> list[str]:
        return [str(refund.positions[0].amount), str(refund.weight), str(count)]

    async def either(self, number: Decimal | float, text: Decimal | str, anything: Any) -> list[str]:
        return [type(one).__name__ for one in (number, text, anything)]


@pytest.fixture
async def web(here: Place) -> AsyncIterator[httpx.AsyncClient]:
    async with browser(app=gateway(here.node, [Till], authenticate=None)) as client:
        yield client


async def post(web: httpx.AsyncClient, method: str, body: str) -> httpx.Response:
    return await web.post(f"/Till/a/{method}", content=body, headers={"Content-Type": "application/json"})


@pytest.mark.parametrize("number", [LONG, "19.90", "-0.10000000000000000001", "1.5E+400", "1" * 30, '"19.90"'])
async def test_a_number_keeps_its_digits(web: httpx.AsyncClient, number: str) -> None:
    digits = number.strip('"')
    assert (await post(web, "plain", f'{{"amount": {number}}}')).json() == digits
    assert (await web.get("/Till/a/plain", params={"amount": digits})).json() == digits


@pytest.mark.parametrize("padding", [0, 2000], ids=["small", "large"])
async def test_so_does_one_inside_a_record_and_in_a_query(web: httpx.AsyncClient, padding: int) -> None:
    record = f'{{"amount": {LONG}}}'
    parts = {"invoice": record, "positions": f'{{"1.5": [{record}]}}', "receipt": record, "fee": LONG}
    body = "{" + ", ".join(f'"{name}": {text}' for name, text in parts.items()) + " " * padding + "}"
    assert (await post(web, "nested", body)).json() == [LONG] * 4
    assert (await web.get("/Till/a/nested", params=parts)).json() == [LONG] * 4


async def test_numbers_that_are_the_same_float_are_refused_only_if_they_differ(web: httpx.AsyncClient) -> None:
    close = f'{{"amount": {LONG}, "weights": [12345678901234567.88]}}'
    assert "send them in quotes" in problem(await post(web, "plain", close), 422)
    assert (await post(web, "plain", '{"amount": 19.90, "weights": [19.9]}')).json() == "19.90"
    assert (await post(web, "plain", '{"amount": 2.50, "weights": [0.1, 0.10000000000000000001]}')).json() == "2.50"


async def test_other_hints_still_get_a_float(web: httpx.AsyncClient) -> None:
    reply = await post(web, "either", '{"number": 1.5, "text": "1.5", "anything": 1.5}')
    assert reply.json() == ["float", "str", "float"]
    problem(await post(web, "plain", '{"amount": true}'), 422)
    problem(await web.get("/Till/a/plain", params={"amount": "1", "weights": '1], "amount": [2'}), 422)


@pytest.mark.parametrize("count", ["1.00000000000000000001", "2.5", "3"])
async def test_digits_pass_a_models_own_init_and_a_union_with_int(web: httpx.AsyncClient, count: str) -> None:
    refund = f'{{"positions": [{{"amount": {LONG}}}], "weight": 0.10000000000000001}}'
    assert (await post(web, "refund", f'{{"refund": {refund}, "count": {count}}}')).json() == [LONG, "0.1", count]

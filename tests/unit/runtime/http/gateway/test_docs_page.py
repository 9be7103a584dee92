"""The page at ``/docs``, as the server sends it. tests/integration/web/test_gateway_docs.py uses it in a browser."""

# ruff: noqa: UP037 - users quote annotations too

import json
import re
from html import unescape
from typing import Annotated, Any, Literal

import msgspec
import pytest
from pydantic import BaseModel, Field, TypeAdapter
from starlette.exceptions import HTTPException

from ringcast import Actor, Node
from ringcast.http import gateway
from tests.unit.runtime.http.gateway.shop import Cart, browser, problem, shop_gateway

STRANGER = {"user": "", "Accept": "text/html,*/*;q=0.8"}


class Tree(BaseModel):
    name: str = Field(min_length=1, description="Its <own> name")
    children: list["Tree"]


class Desk(Actor, expose=True):
    async def pay(
        self,
        how: Literal["card"],
        mixed: list[int | str],
        either: list[int] | str,
        cents: Annotated[int, Field(gt=0, le=900, description="Without <tax>")],
        few: Annotated[list[str], Field(max_length=3)],
        short: list[Annotated[str, Field(max_length=3)]],
        pair: tuple[int, bool],
        tree: Tree,
        prices: dict[str, float] | None = None,
        sure: bool | None = None,
        note: str = "für dich",
    ) -> None: ...


class Card(BaseModel):
    kind: Literal["card"] = "card"
    tip: int = 0


class Cash(BaseModel):
    kind: Literal["cash"] = "cash"


class Parcel(msgspec.Struct):
    grams: Annotated[int, msgspec.Meta(description="With the box")]


Payment = Annotated[Card | Cash, Field(discriminator="kind")]


class Till(Actor, expose=True):
    async def sell(
        self,
        payment: Payment,
        parcel: Parcel,
        sizes: dict[Literal["s", "m"], int],
        codes: list[Annotated[str, Field(description="As on the label")]],
        note: Annotated[str, Field(description="For the <courier>")] | None = None,
    ) -> None: ...


@pytest.fixture(scope="module")
def node() -> Node:
    return Node(discovery=[])


async def test_types_read_as_they_are_declared(node: Node) -> None:
    web = browser(app=gateway(node, [Desk], authenticate=None, keys={Desk: tuple[str, int]}))
    page = (await web.get("/docs/")).text
    for name, text in {
        "{key}": "[string, integer]",
        "how": '"card"',
        "mixed": "array of (integer | string)",
        "either": "(array of integer) | string",
        "cents": "integer [> 0, ≤ 900]",
        "few": "(array of string) [length ≤ 3]",
        "short": "array of (string [length ≤ 3])",
        "pair": "[integer, boolean]",
        "prices": "(object of number) | null (optional)",
        "note": 'string = "für dich"',
    }.items():
        assert f"<b>{name}</b> <code>{text}</code>" in unescape(page)
    assert "Without &lt;tax&gt;" in page
    assert "string [length ≥ 1]\nIts &lt;own&gt; name" in page
    assert '{"name": "", "children": []}</textarea>' in unescape(page)
    assert 'id="sign-in"' not in page


async def test_the_parts_of_a_type_keep_their_descriptions_and_keys(node: Node) -> None:
    page = (await browser(app=gateway(node, [Till], authenticate=None)).get("/docs")).text
    for text in ("grams: With the box", "As on the label", "For the &lt;courier&gt;"):
        assert f"<small>{text}</small>" in page
    assert '<code>object of integer by ("s" | "m")</code>' in unescape(page)


async def test_the_example_of_a_tagged_union_is_valid(node: Node) -> None:
    page = (await browser(app=gateway(node, [Till], authenticate=None)).get("/docs")).text
    [text] = re.findall(r'name="payment"[^>]*>([^<]*)</textarea>', page)
    assert json.loads(unescape(text)) == {"kind": "card"}
    assert TypeAdapter[Any](Payment).validate_json(unescape(text)) == Card()


@pytest.mark.parametrize("path", ["/docs", "/docs/"])
async def test_a_refused_browser_learns_nothing_about_the_handlers(node: Node, path: str) -> None:
    web = browser(app=shop_gateway(node))
    other = browser(app=gateway(node, [Desk], authenticate=lambda _: None, authorize=None))
    refused = await web.get(path, headers=STRANGER)
    assert (refused.status_code, refused.headers["www-authenticate"]) == (401, "Bearer")
    assert 'id="sign-in"' in refused.text
    assert refused.text == (await other.get(path, headers=STRANGER)).text
    for elsewhere in ("/openapi.json", "/Cart/ann/who", "/docs/x"):
        problem(await web.get(elsewhere, headers=STRANGER), 401)
    problem(await web.post(path, headers=STRANGER), 401)

    admitted = await web.get(path, headers=STRANGER | {"user": "ann"})
    assert admitted.headers["cache-control"] == "no-store"
    assert admitted.headers["content-security-policy"].startswith("default-src 'none'; connect-src 'self';")
    assert (admitted.text.count("<script"), "://" in admitted.text) == (1, False)


async def test_the_page_asks_for_the_schemes_header_and_keeps_a_hooks_own_refusal(node: Node) -> None:
    def refuse(_: Any) -> None:
        raise HTTPException(403, "<no> key", {"X-Why": "none"})

    scheme = {"type": "apiKey", "in": "header", "name": "X-Key"}
    web = browser(app=gateway(node, [Cart], authenticate=refuse, authorize=None, security_scheme=scheme))
    refused = await web.get("/docs", headers=STRANGER)
    assert (refused.status_code, refused.headers["x-why"]) == (403, "none")
    assert 'value="X-Key"' in refused.text
    assert "&lt;no&gt; key" in refused.text

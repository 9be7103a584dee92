"""The gateway's checks before a call. The node does not run, so an accepted call answers 503."""

import asyncio
import contextlib
import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner
from starlette.exceptions import HTTPException

from ringcast import Actor, CallTimeout, ConfigError, Node, RemoteError
from ringcast.http import Default, gateway
from ringcast.runtime.cli.gateway import gateway as command
from ringcast.runtime.http.gateway.problems import problem_of
from tests.unit.runtime.http.gateway import shop
from tests.unit.runtime.http.gateway.shop import TELL, Cart, Depot, browser, problem, shop_gateway


class Odd(Actor, expose=True):
    async def hold(self, lock: asyncio.Lock) -> None: ...


class Loose(Actor, expose=True):
    async def take(self, *values: int) -> None: ...


class Twin(Actor, name="twins:Depot"):
    async def closed(self) -> None: ...


@pytest.fixture(scope="module")
def node() -> Node:
    return Node(discovery=[])


async def test_malformed_requests(node: Node) -> None:
    async with browser(app=shop_gateway(node)) as web:
        for body in (b"{", b"[]", b"\xff", b"[" * 9999, b'{"item":1}', b'{"item":"a","n":0}', b'{"item":"a","m":1}'):
            problem(await web.post("/Cart/1/add", content=body), 422)
        for path in ("/Stock/x/take", f"/Cart/{'k' * 2000}/note", "/Cart/1/note?value=1"):
            problem(await web.post(path), 422)
        for query in ("", "tags=a&size=1&size=2", "tags=a&near={", "tags=a&x=%ff", "tags=a&size=NaN"):
            problem(await web.get(f"/Cart/1/find?{query}"), 422)
        for path in ("/", "/Cart/note", "/Cart//note", "/Box/1/note", "/Cart/1/on_start", "/Cart/1/__init__"):
            problem(await web.post(path), 404)
        for wait in ("-1", "nan", ""):
            problem(await web.post("/Cart/1/note", headers={"Prefer": f"wait={wait}"}), 400)
        problem(await web.post("/Cart/1/note", headers={**TELL, "Idempotency-Key": "k"}), 400)
        problem(await web.get("/Cart/1/note"), 405)
        problem(await web.get("/Cart/1/feed", headers={"Accept": "application/json"}), 406)
        problem(await web.get("/Cart/1/who", headers={"Accept": "text/event-stream"}), 406)
        problem(await web.post("/Cart/1/note", content=b"{}".ljust(16 << 20)), 503)
        assert "max_body" in problem(await web.post("/Cart/1/note", content=b"{}".ljust((16 << 20) + 1)), 413)
        problem(await web.post("/Cart/1/note", content=b"{}", headers={"Origin": "http://other.example"}), 403)
        problem(await web.post("/Cart/1/note", headers={"Origin": "http://test"}), 503)


async def test_the_command_without_authenticate_serves_only_the_loopback(node: Node) -> None:
    url, outside = "http://127.0.0.1:8000", ("192.0.2.1", 1)
    local = gateway(node, [Depot], authenticate=Default.LOOPBACK_ONLY)
    public = gateway(node, [Depot], authenticate=None)
    problem(await browser(url, local).post("/Depot/1/ping"), 503)
    for headers in ({"Host": "other.example"}, {"X-Forwarded-For": outside[0]}):
        problem(await browser(url, local).post("/Depot/1/ping", headers=headers), 403)
    problem(await browser(url, local, client=outside).post("/Depot/1/ping"), 403)
    problem(await browser(url, public, client=outside).post("/Depot/1/ping"), 503)


async def test_hooks_that_give_no_clear_yes_refuse(node: Node) -> None:
    def give(*_: object) -> Any:
        if isinstance(value := answers.pop(0), Exception):
            raise value
        return value

    cases: list[tuple[list[Any], int]] = [
        ([False], 401),
        ([True], 500),
        ([KeyError()], 500),
        ([HTTPException(429)], 429),
        (["ann", None], 403),
        (["ann", 1], 403),
        (["ann", KeyError()], 500),
        ([SimpleNamespace(name="ann"), True], 503),
        ([0, True], 503),
    ]
    answers = [answer for given, _ in cases for answer in given]
    web = browser(app=gateway(node, [Depot], authenticate=give, authorize=give))
    for _, status in cases:
        problem(await web.post("/Depot/1/ping"), status)


async def test_the_audit_log_and_the_docs_page(node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_AUDIT_LOG", str(log := tmp_path / "audit"))
    monkeypatch.setattr("ringcast.security.audit._periods", dict[str, object]())
    web = browser(app=shop_gateway(node))
    problem(await web.get("/docs?token=hidden", headers={"user": ""}), 401)
    page = (await web.get("/docs")).text
    problem(await web.post("/Cart/vault/note"), 403)
    assert [
        (one["event"], one.get("who"), one.get("path")) for one in map(json.loads, log.read_text().splitlines())
    ] == [
        ("http refused", None, "/docs"),
        ("http admitted", "ann", None),
        ("http refused", "ann", "/Cart/vault/note"),
    ]
    assert all(text in page for text in ("POST /Cart/{key}/add", "integer = 1", "&lt;script&gt;", "events of string"))
    assert not any(text in page for text in ("<script", "<cart>", "://", "wipe"))


def test_errors_match_subclasses_and_names_but_not_ringcasts_own() -> None:
    errors = KeyError(), RemoteError("builtins:LookupError", "", ""), TimeoutError(), CallTimeout("late")
    statuses = [problem_of(error, "a", "m", {LookupError: 404, TimeoutError: 408}).status for error in errors]
    assert statuses == [404, 404, 408, 504]


@pytest.mark.parametrize(
    ("classes", "options", "says"),
    [
        ([Odd], {}, "Odd.hold"),
        ([Loose], {}, "Loose.take"),
        ([Twin], {}, "expose=True"),
        ([Depot, Twin], {}, "share the path"),
        ([int], {}, "actor class"),
        ([Depot], {"keys": {Cart: int}}, "keys="),
        ([Depot], {"errors": {KeyError: 200}}, "400 to 599"),
        ([Depot], {"max_body": 0}, "max_body"),
        ([Depot], {"authenticate": "token"}, "takes a function"),
    ],
)
def test_wrong_settings_fail_at_the_start(node: Node, classes: Any, options: dict[str, Any], says: str) -> None:
    with pytest.raises(ConfigError, match=says):
        gateway(node, classes, **{"authenticate": None, **options})


@pytest.mark.parametrize(
    ("option", "says"),
    [
        ("--http=192.0.2.1:0", "--authenticate none"),
        ("--credential=file", "--seed"),
        ("--key=Cart=float", "Cart=int"),
        ("--error=builtins:KeyError", "=409"),
        (f"--authenticate={shop.__name__}:user_of", "--authorize none"),
        ("--authorize=may", "module:name"),
        ("--authenticate=json:user", "has no"),
    ],
)
def test_wrong_options_of_the_command(option: str, says: str) -> None:
    result = CliRunner().invoke(command, [shop.__name__, option])
    assert result.exit_code == 2
    assert says in result.output


async def test_a_coroutine_that_a_hook_has_not_awaited_allows_nothing(node: Node) -> None:
    async def allow() -> bool:
        return True

    async def authorize(*_: object) -> Any:
        return forgotten

    with contextlib.closing(forgotten := allow()):
        async with browser(app=gateway(node, [Cart], authenticate=None, authorize=authorize)) as web:
            problem(await web.post("/Cart/1/add", content=b'{"item":"a"}'), 403)


@pytest.mark.parametrize(
    ("hooks", "says"),
    [
        ({}, "authenticate=None"),
        ({"authorize": shop.may}, "authenticate=None"),
        ({"authorize": None}, "authenticate=None"),
        ({"authenticate": shop.user_of}, "authorize=None"),
    ],
)
def test_an_omitted_hook_is_refused(node: Node, hooks: dict[str, Any], says: str) -> None:
    with pytest.raises(ConfigError, match=says):
        gateway(node, [Cart], **hooks)


@pytest.mark.parametrize("hooks", [{"authenticate": shop.user_of, "authorize": None}, {"authenticate": None}])
async def test_an_explicit_none_allows_every_key(node: Node, hooks: dict[str, Any]) -> None:
    async with browser(app=gateway(node, [Cart], **hooks)) as web:
        for key in ("ann", "bob"):
            problem(await web.post(f"/Cart/{key}/add", json={"item": "tea"}), 503)


@pytest.mark.parametrize(
    "options", [[], ["--authenticate=none"], [f"--authenticate={shop.__name__}:user_of", "--authorize=none"]]
)
def test_the_command_starts_without_a_rule_if_none_is_meant(
    options: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringcast.runtime.cli.gateway.run", lambda serving: serving.close())
    result = CliRunner().invoke(command, [shop.__name__, "--http=127.0.0.1:0", "--seed=127.0.0.1:1", *options])
    assert result.exit_code == 0, result.output

"""Parsing of ``store=`` addresses."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest
from redis.asyncio import Redis

from ringcast.errors import ConfigError, StoreError
from ringcast.runtime.stores import Claim, store_at
from ringcast.runtime.stores.url import Url
from tests.servers import Server


@pytest.mark.parametrize(
    ("address", "name"),
    [
        ("memory:", "memory:"),
        ("sqlite:///state.db", "sqlite:///state.db"),
        ("sqlite:////var/lib/a%20b.db", "sqlite:////var/lib/a b.db"),
        ("postgresql://ann:pw@db:6432/shop?sslmode=require", "postgresql://db:6432/shop"),
        ("postgres://db/shop", "postgresql://db:5432/shop"),
        ("POSTGRESQL://ann:p@s/w?o#r:d@db/shop?sslmode=require", "postgresql://db:5432/shop"),
        ("postgresql://h1:5433,[2001:db8::1],h3/shop", "postgresql://h1:5433,[2001:db8::1]:5432,h3:5432/shop"),
        ("postgresql:///shop?host=h1,h2&port=1,2", "postgresql://h1:1,h2:2/shop"),
        ("postgresql://ann@%2Frun%2Fpg/shop", "postgresql://%2Frun%2Fpg:5432/shop"),
        ("postgresql+asyncpg://ann:pw@db/shop?schema=app", "postgresql://db:5432/shop?schema=app"),
        ("host=db dbname=shop password=pw", "postgresql://db:5432/shop"),
        ("valkeys://default:pw@cache:7000", "rediss://cache:7000"),
        ("redis://:pw@cache/3", "redis://cache:6379/3"),
        ("rediss://cache:7000", "rediss://cache:7000"),
        ("redis://default:p@s/w?o#r:d@cache:7000/0", "redis://cache:7000/0"),
        ("rediss://:pw@cache:7000?ssl_cert_reqs=none", "rediss://cache:7000"),
    ],
)
def test_store_addresses_are_parsed(address: str, name: str) -> None:
    assert store_at(address).name == name


def test_a_tilde_in_a_path_is_expanded() -> None:
    assert store_at("sqlite:///~/x.db").name == f"sqlite:///{Path.home()}/x.db"


@pytest.mark.parametrize(
    "address",
    ["", "memory", "sqlite:", "sqlite:///", "sqlite://x", "mysql://x/y", "redis:", "redis:///0", "redis://a,b/0"],
)
def test_invalid_addresses_are_refused(address: str) -> None:
    with pytest.raises(ConfigError, match=r"it takes memory:, sqlite:///path"):
        store_at(address)


def test_a_wrong_address_does_not_show_its_password() -> None:
    with pytest.raises(ConfigError) as caught:
        store_at("mysql://ann:secret@db/shop")
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(("scheme", "package"), [("postgresql", "asyncpg"), ("redis", "redis")])
def test_a_driver_that_is_missing_is_named_with_its_extra(
    scheme: str, package: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    packages = (f"{package}.", f"ringcast.runtime.stores.{scheme}.")
    for module in [name for name in sys.modules if f"{name}.".startswith(packages)]:
        monkeypatch.delitem(sys.modules, module)
    monkeypatch.setitem(sys.modules, package, None)
    with pytest.raises(ConfigError, match=rf"pip install 'ringcast\[{scheme}\]'"):
        store_at(f"{scheme}://host/0")


@pytest.mark.parametrize("scheme", ["postgresql", "postgres", "redis", "rediss", "mysql"])
@pytest.mark.parametrize(
    "rest",
    [
        "shop:hidden",  # no host at all
        "shop:hidden#word",
        "shop:hidden/word",
        "shop:1/hidden@db/0",
        "shop:hidden@db:none/0",
        "shop:hidden@db:99999/0",
        "shop:hidden@[::1/0",
        "shop:hidden@db/0?hidden",
        "shop:hidden@db/0?connect_timeout=hidden&protocol=hidden",
    ],
)
def test_no_error_quotes_what_may_be_a_password(scheme: str, rest: str) -> None:
    with pytest.raises(ConfigError) as caught:
        store_at(f"{scheme}://{rest}")
    error: BaseException | None = caught.value
    while error is not None:
        assert "hidden" not in repr(error)
        error = error.__cause__ or error.__context__


async def test_parameters_for_other_programs_change_nothing_of_a_redis_store(redis: Server) -> None:
    store = store_at(f"{redis.address}?protocol=3&decode_responses=true&retry_on_timeout=true")
    await store.open()
    claimed = await store.claim(Claim("parameters", "one", 1, "node"))
    assert claimed is not None
    await store.close()


def test_a_parameter_that_nobody_knows_is_refused() -> None:
    with pytest.raises(ConfigError, match="retries is not supported: it takes client_name, db"):
        store_at("redis://cache/0?retries=1")


async def test_redis_gets_the_password_however_it_is_written(redis: Server) -> None:
    driver: Any = Redis
    place = f"127.0.0.1:{redis.port}"
    async with driver.from_url(redis.address) as admin:
        await admin.config_set("requirepass", "p@s/w?o#r:d")
        try:
            for user in (":p@s/w?o#r:d", "default:p%40s%2Fw%3Fo%23r%3Ad"):
                store = store_at(f"redis://{user}@{place}/0")
                await store.open()
                await store.close()
            store = store_at(f"redis://:hidden@{place}/0")
            with pytest.raises(StoreError) as caught:
                await store.open()
            assert "hidden" not in repr(caught.value)
        finally:
            await admin.config_set("requirepass", "")


@pytest.mark.parametrize(
    "address",
    [
        "host=db user=shop password=hidden",
        "host=db password=hidden:word",
        "Server=db;Password=hidden;",
        "cache:6380,password=hidden,ssl=True",
        "hidden@cache:6379",
        "sqlite://shop:hidden@db/shop",
    ],
)
def test_a_connection_string_that_is_no_url_does_not_show_its_password(address: str) -> None:
    with pytest.raises(ConfigError, match="it takes memory:") as caught:
        store_at(address)
    assert "hidden" not in str(caught.value)


@pytest.mark.parametrize("password", ["123?a=b", "?a=b&c=d"])
def test_a_password_that_looks_like_a_port_and_parameters_is_a_password(password: str) -> None:
    url = Url(f"postgresql://shop:{password}@db/orders")
    assert (url.password, repr(url)) == (password, "postgresql://db/orders")
    assert Url("postgresql://db:123?user=ann@shop").query == {"user": "ann@shop"}

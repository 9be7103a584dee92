"""Errors and logs contain no secrets."""

from __future__ import annotations

import os
import traceback
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path

import pytest

from ringcast import Client, Node, Seeds
from ringcast.errors import ConfigError
from ringcast.security.credential import issue
from ringcast.security.keys import key_id
from ringcast.security.material import Certificates, FromSecret
from ringcast.security.redaction import shown, shown_address
from ringcast.security.secret import Secret, new_key
from ringcast.security.trust import Trust

PASSWORD = "correct-horse-battery"
SECRET = Secret((new_key(1_795_344_000),))
KEY = SECRET.signing.line()
PEM = issue(SECRET, "shop", "client", "till", now=1_795_344_000, ttl=60).render()
RAW = "q83v/a8+Zk2/pQ9x1LmNw7/RtY6uIoP3sDfGhJkLzXc="

MADE: dict[str, Callable[[], object]] = {
    "Node, a key": lambda: Node(discovery=[], secret=KEY),
    "Node, its last part": lambda: Node(discovery=[], secret=KEY.rpartition(".")[2]),
    "Node, a whole file": lambda: Node(discovery=[], secret=SECRET.render()),
    "Node, a path": lambda: Node(discovery=[], secret=Path(KEY)),
    "Node, base64": lambda: Node(discovery=[], secret=RAW),
    "Node, a passphrase": lambda: Node(discovery=[], secret=f"{PASSWORD} staple, and more words"),
    "Node, a certificate": lambda: Node(discovery=[], tls=Certificates(ca="ca.pem", cert="c.pem", key=PEM)),
    "Node, a store": lambda: Node(discovery=[], store=f"postgres//shop:{PASSWORD}@db/shop"),
    "Node, libpq's form": lambda: Node(discovery=[], store=f"host=db password={PASSWORD}"),
    "Node, a store's bytes": lambda: Node(discovery=[], store=f"redis://:{PASSWORD}@db".encode()),  # type: ignore
    "Node, discovery": lambda: Node(discovery=[f"http://shop:{PASSWORD}@db:1"]),  # type: ignore[list-item]
    "Seeds": lambda: Seeds([f"http://shop:{PASSWORD}@db:1"]),
    "Client, a credential": lambda: Client(["127.0.0.1:1"], credential=PEM),
    "Client, its bytes": lambda: Client(["127.0.0.1:1"], credential=PEM.encode()),  # type: ignore[arg-type]
    "Client, a key": lambda: Client(["127.0.0.1:1"], secret=KEY),
    "Client, an address": lambda: Client([f"shop:{PASSWORD}@db:1"]),
}


@pytest.mark.parametrize("how", MADE)
def test_a_refusal_does_not_repeat_what_may_be_secret(how: str) -> None:
    with pytest.raises(ConfigError) as refused:
        MADE[how]()
    error: BaseException | None = refused.value
    said = "".join(traceback.format_exception(refused.value)[-1:])
    while error is not None:  # chained errors also appear in logs and crash reports
        said += f"{error!r} {error}"
        error = error.__cause__ or error.__context__
    private = PEM.partition("BEGIN PRIVATE KEY-----\n")[2][:40]
    for secret in (PASSWORD, KEY.rpartition(".")[2], RAW, private):
        assert secret not in said


def test_names_of_files_are_shown(tmp_path: Path) -> None:
    folder = tmp_path / os.urandom(32).hex()
    folder.mkdir()
    for name in (
        folder / "secret",
        "shop.secret",
        "deploy/keys/Production-1/shop-of-the-north.secret",
        "/etc/shop/key",
    ):
        assert shown(name) == repr(str(name))
        with pytest.raises(ConfigError, match=str(name)):
            Node(discovery=[], secret=name)


@pytest.mark.parametrize(
    ("address", "place"),
    [
        (f"postgresql://shop:{PASSWORD}@db/shop", "postgresql://db/shop"),
        (f"redis://:{PASSWORD}@cache:6379/0", "redis://cache:6379/0"),
        (f"postgresql://shop:a/b@{PASSWORD}?#@db/shop", "postgresql://db/shop"),
        (f"postgresql://db/shop?password={PASSWORD}", "postgresql://db/shop?…"),
        (f"shop:{PASSWORD}@db", "db"),
        ("sqlite:////srv/me@work/a.db", "sqlite:////srv/me@work/a.db"),
        ("10.0.0.5:7400", "10.0.0.5:7400"),
    ],
)
def test_an_address_is_shown_without_user_password_and_options(address: str, place: str) -> None:
    assert shown_address(address) == place


def test_values_that_hold_keys_do_not_show_them() -> None:
    raw = os.urandom(32)
    origin = FromSecret(raw, None)
    trust = Trust(origin, "shop")
    text = f"{origin!r} {trust!r} {trust._material!r}"
    assert key_id(raw) in text
    assert repr(raw)[2:-1] not in text
    assert "PRIVATE" not in text
    assert b64encode(raw).decode() not in text

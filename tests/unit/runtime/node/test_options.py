"""Empty, quoted and padded environment variables, and removal of the secret from the environment."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner

from ringcast import Client, ConfigError, Node, Seeds
from ringcast.runtime.cli.commands import cli
from ringcast.runtime.cli.findings import about_environment
from ringcast.runtime.node.options import Options, options
from ringcast.runtime.node.store_option import store_option
from ringcast.security import secret as secrets_of
from ringcast.security.credential import issue
from ringcast.security.secret import Secret, new_key
from ringcast.security.variables import KNOWN, variable


def read(**environment: str) -> Options:
    named = {f"RINGCAST_{name}": value for name, value in environment.items()}
    return options(None, None, None, None, None, None, environment=named)


@pytest.mark.parametrize("empty", ["", " ", '""', "\r"])
def test_an_empty_variable_counts_as_unset(empty: str) -> None:
    names = sorted(name.removeprefix("RINGCAST_") for name in KNOWN)
    default, found = read(), read(**dict.fromkeys(names, empty))
    for field in ("cluster", "listen", "advertise", "hosts", "labels", "archive", "expect", "may_found", "split_brain"):
        assert getattr(found, field) == getattr(default, field)
    assert repr(found.discovery) == repr(default.discovery)
    assert callable(store_option(None, "shop", True, {"RINGCAST_STORE": empty}))


def test_quotes_and_blanks_around_a_value_do_not_count(tmp_path: Path) -> None:
    found = read(
        LISTEN='"127.0.0.1:7400"',
        ADVERTISE=" ::1\r",
        DISCOVERY="Seeds: 10.0.0.5:7400 , [::1]:7400,",
        HOSTS=" shop.carts, shop.users ",
        LABELS="'gpu=1, zone=a'",
        EXPECT="3 ",
    )
    assert found.is_local
    assert (found.listen, found.advertise, found.expect) == ("127.0.0.1:7400", "[::1]:0", 3)
    assert repr(found.discovery[0]) == repr(Seeds(["10.0.0.5:7400", "[::1]:7400"]))
    assert (found.hosts, found.labels) == (("shop.carts", "shop.users"), {"gpu": "1", "zone": "a"})
    assert read(HOSTS="'shop.carts' shop.users").hosts == found.hosts


def test_options_say_where_each_value_came_from() -> None:
    named = {"RINGCAST_CLUSTER": "unused", "RINGCAST_LABELS": "a=b", "RINGCAST_STORE": "memory:"}
    found = options("shop", None, None, [], None, None, environment=named)
    assert [found.given[name] for name in ("cluster", "discovery", "labels", "listen")] == [
        ("shop", "code"),
        ([], "code"),
        ("a=b", "environment"),
        (None, "default"),
    ]
    assert (found.has_store, read().has_store) == (True, False)


def test_a_wrong_variable_shows_the_expected_form() -> None:
    for name, value in {"DISCOVERY": "mdns", "ADVERTISE": "a b", "LISTEN": "::1", "STORE_SHARED": "maybe"}.items():
        with pytest.raises(ConfigError, match=r"takes|port"):
            read(**{name: value})


def test_the_doctor_shows_no_password_and_no_secret() -> None:
    key = new_key(1).line()
    wrong = {"RINGCAST_STORE": "postgresql://shop:hush@db/shop", "RINGCAST_SECRET_FILE": key, "RINGCAST_TLS_KEY": key}
    said = [finding.found for finding in about_environment({**wrong, "RINGCAST_LISTEN": ""})]
    assert "postgresql://db/shop" in " ".join(said)
    assert "empty" in " ".join(said)
    assert "hush" not in " ".join(said)
    assert key not in " ".join(said)


class TestTheSecretInTheEnvironment:
    @pytest.fixture(autouse=True)
    def key(self, monkeypatch: pytest.MonkeyPatch) -> str:
        monkeypatch.setattr(secrets_of, "_taken", {})
        key = new_key(1_795_344_000).line()
        monkeypatch.setenv("RINGCAST_SECRET", key)
        return key

    def test_every_entry_point_removes_the_secret_from_the_environment(self, tmp_path: Path, key: str) -> None:
        credential = tmp_path / "till"
        credential.write_text(issue(Secret((new_key(1),)), "shop", "client", "till", now=4e9, ttl=60).render())
        credential.chmod(0o600)

        def refused() -> None:
            with pytest.raises(ConfigError):
                Node(cluster="")

        starts: tuple[Callable[[], object], ...] = (
            lambda: Node(discovery=[]),
            lambda: Node(discovery=[], secret=os.urandom(32)),
            lambda: Client(["127.0.0.1:1"], credential=credential),
            lambda: Client(["127.0.0.1:1"]),
            lambda: CliRunner().invoke(cli, ["secret", "new"]),
            refused,
        )
        for start in starts:
            os.environ["RINGCAST_SECRET"] = key
            start()
            assert "RINGCAST_SECRET" not in os.environ
        os.environ["RINGCAST_SECRET"] = ""
        assert secrets_of.find_secret(None)[0] == key.encode(), "an empty one takes nothing back"
        assert variable("RINGCAST_SECRET") is None

    @pytest.mark.slow
    def test_workers_have_the_secret_and_not_in_their_environment(self, tmp_path: Path, key: str) -> None:
        (tmp_path / "spying.py").write_text(
            "import os, signal\n"
            "from pathlib import Path\n"
            "from ringcast.security.secret import find_secret\n"
            "seen = Path(f'/proc/{os.getpid()}/environ')\n"
            "is_there = seen.exists() and b'RINGCAST_SECRET=' in seen.read_bytes()\n"
            "print(find_secret(None)[0].decode().strip(), is_there, flush=True)\n"
            "os.kill(os.getppid(), signal.SIGTERM)\n"
        )
        command = [sys.executable, "-m", "ringcast", "up", "spying", "--alone", "--workers", "1"]
        environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[4]), "RINGCAST_LOG": "critical"}
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=180)
        assert done.stdout.splitlines()[0] == f"{key} False", done.stderr


def test_a_wrong_number_of_nodes_is_quoted_as_written() -> None:
    with pytest.raises(ConfigError, match="expect='two'"):
        options(None, None, None, None, None, None, environment={"RINGCAST_EXPECT": "two"})


@pytest.mark.parametrize(("advertise", "listen"), [("fd00::7", "[::]:7400"), ("10.0.0.7", "0.0.0.0:7400")])
def test_a_node_listens_on_all_addresses_of_the_family_that_it_advertises(advertise: str, listen: str) -> None:
    secret = Secret((new_key(0),)).render().encode()
    assert options(None, "0.0.0.0:7400", advertise, [], None, None, secret, environment={}).listen == listen

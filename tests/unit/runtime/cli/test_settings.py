"""`NodeConfig` as text, and the application's own node under `ringcast up`."""

import asyncio
import dataclasses
import json
import os
import re
import signal
import socket
import sys
import time
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from click.testing import CliRunner, Result

from ringcast import Actor, ConfigError, Dns, Node, NodeConfig, OneForOne, Seeds
from ringcast.runtime.cli import up
from ringcast.runtime.cli.commands import cli
from ringcast.runtime.cli.gateway import gateway as gateway_command
from ringcast.runtime.node.config_variable import config_from_environment
from ringcast.security.private import create_private
from ringcast.security.secret import Secret, new_key
from tests.unit.runtime.http.web_client import LIMIT, fetch
from tests.unit.runtime.places import new_cluster

ROOT = OneForOne(max_restarts=77)


class Till(Actor):
    async def count(self) -> int:
        return 3


def test_every_field_can_be_set() -> None:
    values = {field.name: getattr(NodeConfig(), field.name) for field in dataclasses.fields(NodeConfig)}
    settings = [f"{name}={value}" for name, value in (values | {"root": f"{__name__}:ROOT"}).items()]
    assert config_from_environment(*settings) == NodeConfig(root=ROOT)


def test_options_add_to_the_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_CONFIG", " ask_timeout = 5, in_flight_bytes=64MiB\npickle=off profile=wan,")
    assert config_from_environment("ask-timeout=2.5", "task_slots=3") == NodeConfig(
        ask_timeout=2.5, in_flight_bytes=64 << 20, pickle=False, profile="wan", task_slots=3
    )
    assert Node(discovery=[])._options.config.ask_timeout == 5


@pytest.mark.parametrize(("text", "size"), [("65536", 65536), ("4MiB", 4 << 20), ("0.5M", 500_000)])
def test_the_gateway_takes_its_limit_as_a_size(text: str, size: int) -> None:
    assert gateway_command.make_context("gateway", ["shop", "--max-body", text]).params["max_body"] == size


def test_sizes_durations_and_quotes_work_for_each_field() -> None:
    found = config_from_environment('task_memory=1.5 GiB drain_timeout=2min profile="wan"', "'task_bytes=4M'")
    assert found == NodeConfig(task_memory=3 << 29, drain_timeout=120, profile="wan", task_bytes=4_000_000)


def test_the_timeout_of_a_command_may_have_a_unit() -> None:
    context = cli.commands["status"].make_context("status", ["--timeout=2min"])
    assert context.params["timeout"] == 120


@pytest.mark.parametrize(
    ("setting", "says"),
    [
        ("ask_timeot=1", "did you mean ask_timeout"),
        ("x=1", "there are ask_timeout"),
        ("ask_timeout", "name=value"),
        ("weight=5s", "without a unit"),
        ("ask_timeout=5M", "a duration such as"),
        ('profile="wan', "quotes"),
        ("ask_timeout=nan", "greater than 0"),
        ("client_calls=1.5", "whole number"),
        ("client_calls=none", "whole number"),
        ("copy_local=maybe", "true or false"),
        ("root=nowhere:X", "MODULE:NAME"),
    ],
)
def test_a_wrong_setting_is_named(setting: str, says: str) -> None:
    with pytest.raises(ConfigError, match=says):
        config_from_environment(setting)


@pytest.fixture
def ran(monkeypatch: pytest.MonkeyPatch) -> list[Node]:
    """Record the nodes that `ringcast up` would run. The module `own` has the application's."""

    async def serve(node: Node, *_: object) -> bool:
        nodes.append(node)
        return True

    nodes: list[Node] = []
    module: Any = ModuleType("own")
    module.open, module.fixed = Node, lambda: Node(cluster="fixed", config=NodeConfig(ask_timeout=30.0))
    module.made, module.number = Node(discovery=[]), 7
    monkeypatch.setitem(sys.modules, "own", module)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(up, "serve", serve)
    return nodes


def test_options_fill_in_what_the_applications_node_leaves_open(ran: list[Node]) -> None:
    options, before = ["--cluster=c", "--alone", "--label=a=b", "--config=ask_timeout=3"], dict(os.environ)
    for words in (["--node=own:open", *options], options):
        assert CliRunner().invoke(cli, ["up", *words]).exit_code == 0
        node = ran.pop()
        assert (node.cluster, node._options.discovery, node._options.labels) == ("c", (), {"a": "b"})
        assert node._options.config.ask_timeout == 3
    assert dict(os.environ) == before
    assert CliRunner().invoke(cli, ["up", "--node=own:made"]).exit_code == 0
    assert ran.pop() is sys.modules["own"].made
    assert CliRunner().invoke(cli, ["up", "--node=own:fixed"], env={"RINGCAST_CLUSTER": "other"}).exit_code == 0
    assert ran.pop().cluster == "fixed"


@pytest.mark.parametrize(
    ("words", "says"),
    [
        ("--node=own", "module:name"),
        ("--node=own:absent", "has no 'absent'"),
        ("--node=own:number", "takes a Node"),
        ("--node=own:fixed --cluster=c", "--cluster has no effect"),
        ("--node=own:fixed --config=ask_timeout=3", "--config has no effect"),
        ("--node=own:made --seed=127.0.0.1:1", "--seed or --dns has no effect"),
        ("--node=own:open --seed=127.0.0.1:1 --dns=localhost:1", "either"),
    ],
)
def test_a_wrong_or_overruled_option_is_refused(ran: list[Node], words: str, says: str) -> None:
    result = CliRunner().invoke(cli, ["up", *words.split()])
    assert (result.exit_code, ran) == (2, [])
    assert says in result.output


@pytest.mark.parametrize("command", ["check", "up"])
@pytest.mark.parametrize("address", ["127.0.0.1:7400", "localhost:7400", "[::1]:7400"])
def test_an_address_is_not_taken_for_the_applications_node(command: str, address: str) -> None:
    result = CliRunner().invoke(cli, [command, "--node", address])
    assert result.exit_code == 2
    assert f"in `ringcast {command}` it names the application's Node" in result.output


HOOKED = """
from contextvars import ContextVar
from ringcast import Node

async def around(call, proceed):
    return await proceed()

def make():
    return Node({})
"""


def up_with(folder: Path, options: str, held: str, *words: str) -> Result:
    """Run the command on a module that imports another, which makes a node with these options."""
    (folder / "hooked_web.py").write_text(HOOKED.format(options) + held)
    (folder / "hooked.py").write_text("import hooked_web")
    sys.path.insert(0, str(folder))
    try:
        return CliRunner().invoke(cli, ["up", "hooked", *words])
    finally:
        del sys.modules["hooked"], sys.modules["hooked_web"]


@pytest.mark.parametrize(
    "hook", ["middleware=[around]", "authorize=print", "carry=[ContextVar('tenant')]", "job_initializer=print"]
)
def test_the_hooks_of_an_imported_node_are_not_skipped(ran: list[Node], tmp_path: Path, hook: str) -> None:
    result = up_with(tmp_path, hook, "node = make()")
    assert (result.exit_code, ran) == (2, [])
    assert "--node hooked_web:node" in result.output
    assert hook.partition("=")[0] in result.output
    assert up_with(tmp_path, hook, "node = make()", "--node=hooked_web:node").exit_code == 0


def test_a_node_with_hooks_is_found_without_a_name_of_its_own(ran: list[Node], tmp_path: Path) -> None:
    result = up_with(tmp_path, "middleware=[around]", "state = {'node': make()}")
    assert (result.exit_code, ran) == (2, [])
    assert "--node MODULE:NAME" in result.output


def test_a_node_with_hooks_is_found_if_it_was_imported_before(ran: list[Node]) -> None:
    vars(sys.modules["own"])["early"] = Node(job_initializer=print)
    assert "--node own:early" in CliRunner().invoke(cli, ["up"]).output


@pytest.mark.parametrize("options", ["", "provide={int: int}", "hosts=[], carry=[ContextVar('tenant')]"])
def test_a_node_that_sets_no_rules_for_actors_may_be_ignored(ran: list[Node], tmp_path: Path, options: str) -> None:
    assert up_with(tmp_path, options, "node = make()").exit_code == 0


def refused_with(code: dict[str, Any], *words: str) -> str:
    """Return the options that `ringcast up --node` refuses if its code has these arguments."""
    vars(sys.modules["own"])["node"] = lambda: Node(**code)
    result = CliRunner().invoke(cli, ["up", "--node=own:node", *words])
    found = re.search(r"Error: (.*) has no effect", result.output)
    assert result.exit_code == (2 if found else 0), result.output
    return found[1] if found else ""


def test_the_option_fills_the_fields_that_the_code_leaves_open(ran: list[Node]) -> None:
    assert refused_with({"config": NodeConfig(weight=2)}, "--config=ask_timeout=3", "--label=zones=a,b") == ""
    assert ran[0]._options.config == NodeConfig(weight=2, ask_timeout=3)
    assert ran[0]._options.labels == {"zones": "a,b"}


def test_the_code_may_overrule_a_name_in_quotes(ran: list[Node], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_CLUSTER", '"shop"')
    assert refused_with({"cluster": '"shop"'}) == ""


@pytest.mark.parametrize(
    ("code", "option", "added"),
    [
        ([Seeds(["127.0.0.1:1"])], "--seed=127.0.0.1:2", [Seeds(["127.0.0.1:2"])]),
        ([Seeds(["127.0.0.1:1"])], "--dns=localhost:2", [Dns("localhost", 2)]),
        ([Dns("localhost", 1)], "--seed=127.0.0.1:2", [Seeds(["127.0.0.1:2"])]),
        ([Seeds(["127.0.0.1:1", "127.0.0.1:2"])], "--seed=127.0.0.1:2", []),
        ([Dns("localhost", 1)], "--seed=127.0.0.1:2,127.0.0.1:3", [Seeds(["127.0.0.1:2", "127.0.0.1:3"])]),
        ([Dns("localhost", 2)], "--dns=localhost:2", []),
    ],
)
def test_a_seed_adds_to_the_discovery_in_the_code(
    ran: list[Node], code: list[object], option: str, added: list[object]
) -> None:
    assert refused_with({"discovery": code}, option) == ""
    assert repr(list(ran.pop()._options.discovery)) == repr(code + added)


async def test_a_node_joins_through_the_added_seed_and_keeps_its_refs(ran: list[Node]) -> None:
    async with Node(cluster=new_cluster(), discovery=[]) as first:
        with socket.socket() as gone:
            gone.bind(("127.0.0.1", 0))
            node = Node(cluster=first.cluster, discovery=[Seeds([f"127.0.0.1:{gone.getsockname()[1]}"])])
            ref, vars(sys.modules["own"])["node"] = node.ref(Till, 1), node
            await asyncio.to_thread(CliRunner().invoke, cli, ["up", "--node=own:node", f"--seed={first.address}"])
            async with ran.pop():
                await first.wait_for_members(2, 20)
                assert await ref.count() == 3


def test_files_that_the_code_overrules_are_refused(ran: list[Node], tmp_path: Path) -> None:
    secret, token, other = (str(tmp_path / name) for name in ("secret", "token", "other"))
    for path in secret, other:
        create_private(Path(path), Secret((new_key(time.time()),)).render())
    create_private(Path(token), "sesame")
    code = {"secret": secret, "http": "127.0.0.1:0", "http_token": Path(token)}
    for own in code, {"http": "127.0.0.1:0"}, code | {"secret": Path(secret).read_bytes()}:
        assert refused_with(own, "--alone", f"--secret={tmp_path}/./secret", f"--http-token={token}") == ""
    assert refused_with(code, f"--secret={other}", f"--http-token={other}") == "--secret, --http-token"
    assert refused_with({"secret": Path(secret).read_bytes()}, f"--secret={other}") == "--secret"
    tls = ["--tls-ca", "--tls-cert", "--tls-key"]
    assert refused_with({"tls": False}, *(f"{option}={other}" for option in tls)) == ", ".join(tls)
    assert "no listen" in CliRunner().invoke(cli, ["up", f"--secret={secret}", "--workers=2"]).output


def test_an_advertised_address_is_compared_with_its_port(ran: list[Node]) -> None:
    assert refused_with({}, "--advertise=127.0.0.1") == ""
    assert refused_with({"advertise": "127.0.0.1:1"}, "--advertise=127.0.0.1:2") == "--advertise"


APPLICATION = """
from prometheus_client import Gauge
from ringcast import Actor, Node

Gauge("shop_balance", "What the till holds.").set(-3)

class Till(Actor, expose=True):
    async def count(self, rows: list[dict[str, int]]) -> int:
        return len(rows)

node = Node(labels={"own": "yes"})
"""


@pytest.mark.slow
def test_the_applications_node_and_a_gateway_as_processes(tmp_path: Path) -> None:
    import httpx

    from tests.integration.web.processes import Commands
    from tests.servers import free_port

    (tmp_path / "tills.py").write_text(APPLICATION)
    seed, http = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
    with Commands(tmp_path) as commands:
        options = "--http=127.0.0.1:0", f"--seed={seed}", "--config=client_max_values=50000", "--root-path=/api/"
        gateway = commands.start("gateway", "tills", *options)
        web = commands.enter_context(httpx.Client(base_url=gateway["url"], timeout=LIMIT, trust_env=False))
        assert [web.get(path).status_code for path in ("/livez", "/readyz", "/metrics")] == [200, 503, 200]
        assert web.get("/metrics", headers={"X-Forwarded-For": "192.0.2.1"}).status_code == 403
        assert web.get("/openapi.json").json()["servers"] == [{"url": "/api"}]
        commands.start("up", "--node=tills:node", "--workers=1", f"--listen={seed}", "--alone", f"--http={http}")
        end = time.monotonic() + LIMIT
        while not web.get("/readyz").is_success:
            assert time.monotonic() < end
            time.sleep(0.1)
        for path in ("/Till/1/count", "/api/Till/1/count"):
            assert web.post(path, content=json.dumps({"rows": [{"n": 1}] * 10_000})).json() == 10_000
        assert [one.value for one in fetch(http, "/metrics").samples() if one.name == "shop_balance"] == [-3]
        gateway["process"].send_signal(signal.SIGTERM)
        assert gateway["process"].wait(LIMIT) == 0

"""The usual mistakes of a first project get a message that names their cause."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import fields
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from ringcast import ConfigError, Node, NodeConfig, Seeds
from ringcast.security.secret import new_key
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, use


async def warnings_at_the_start(hosts: tuple[str, ...] = (), **options: Any) -> str:
    with capture_logs() as entries:
        async with Node(discovery=[], hosts=hosts, listen="127.0.0.1:0", **options):
            return "\n".join(entry["event"] for entry in entries if entry["log_level"] == "warning")


async def test_an_unknown_variable_is_named_without_its_value(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SPLITBRAIN", "XYZZY", "SERVICE_HOST", "PORT", "PORT_7400_TCP_ADDR", "SEED"):
        monkeypatch.setenv(f"RINGCAST_{name}", "hush")
    monkeypatch.setenv("RINGCAST_EMPTY", "")
    warnings = await warnings_at_the_start()
    misspelt, unknown = (line for line in warnings.splitlines() if "not a ringcast variable" in line)
    assert misspelt.startswith("RINGCAST_SPLITBRAIN")
    assert misspelt.endswith("did you mean RINGCAST_SPLIT_BRAIN?")
    assert unknown.startswith("RINGCAST_XYZZY")
    assert "did you mean" not in unknown
    assert "hush" not in warnings


@pytest.mark.parametrize(("value", "is_named"), [("GPU:0", True), ("camera:0=1", True), ("0,1", False)])
async def test_devices_that_are_declared_in_the_singular_are_named(
    value: str, is_named: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RINGCAST_DEVICE", value)
    assert ("did you mean RINGCAST_DEVICES?" in await warnings_at_the_start()) == is_named


async def test_a_hosted_module_that_is_not_imported_is_named() -> None:
    warnings = await warnings_at_the_start(hosts=("ringcast.errors", "__main__", "reports.tasks"))
    [warning] = (line for line in warnings.splitlines() if "is not imported" in line)
    assert warning.startswith("'reports.tasks' is in hosts")


@pytest.mark.parametrize(
    ("text", "labels", "mistakes"),
    [
        ("room=cellar gpu=1", {"room": "cellar gpu=1"}, ["lack a comma"]),
        ("room=cellar;gpu=1", {"room": "cellar;gpu=1"}, ["lack a comma"]),
        ("gpu room=cellar", {"gpu room": "cellar"}, ["lack a comma"]),
        ('room="cellar"', {"room": '"cellar"'}, ["has quotes"]),
        ("'room'=cellar", {"'room'": "cellar"}, ["has quotes"]),
        ("room='cellar' gpu='1'", {"room": "'cellar' gpu='1'"}, ["lack a comma", "has quotes"]),
        ('"room=cellar, gpu = 1"', {"room": "cellar", "gpu": "1"}, []),
        ("room=Ann's living room,key=YQ==", {"room": "Ann's living room", "key": "YQ=="}, []),
    ],
)
async def test_doubtful_labels_are_pointed_out_and_kept(
    text: str, labels: dict[str, str], mistakes: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RINGCAST_LABELS", text)
    with capture_logs() as entries:
        async with Node(discovery=[], hosts=[], listen="127.0.0.1:0") as node:
            assert node.members[0].labels == labels
    warnings = [entry["event"] for entry in entries if "RINGCAST_LABELS" in entry["event"]]
    assert len(warnings) == len(mistakes)
    assert all(mistake in warning for mistake, warning in zip(mistakes, warnings, strict=True))


async def test_labels_in_code_are_taken_as_meant() -> None:
    assert "LABELS" not in await warnings_at_the_start(labels={"room": '"cellar" gpu=1'})


UNCHECKED_SWITCHES = ("copy_local", "client_tracebacks")
"""These were released without a check, so they only warn. Every new field must refuse a text that it cannot use."""


@pytest.mark.parametrize("name", [field.name for field in fields(NodeConfig) if field.name not in UNCHECKED_SWITCHES])
def test_each_field_of_the_configuration_refuses_nonsense(name: str) -> None:
    nonsense: dict[str, Any] = {name: "nonsense"}
    with pytest.raises(ConfigError, match=name):
        NodeConfig(**nonsense)


@pytest.mark.parametrize("name", UNCHECKED_SWITCHES)
@pytest.mark.parametrize("value", ["false", False, 1])
async def test_a_text_for_an_unchecked_switch_is_pointed_out(name: str, value: Any) -> None:
    warnings = await warnings_at_the_start(config=NodeConfig(**{name: value}))
    assert (f"{name}={value!r} counts as" in warnings) == isinstance(value, str)


async def test_a_worker_without_a_secret_says_who_removed_it(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    assert "parent process" not in await warnings_at_the_start()
    monkeypatch.setenv("RINGCAST_REMOVED_SECRET", str(os.getppid()))
    assert "parent process removed" in await warnings_at_the_start()
    assert "parent process" not in await warnings_at_the_start(secret=os.urandom(32))
    with pytest.raises(ConfigError, match=r"parent process removed.*RINGCAST_SECRET_FILE"):
        Node(listen="0.0.0.0:0")

    # In a container, the user's local secret often cannot be created.
    (tmp_path / "file").touch()
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "file"))
    monkeypatch.delenv("RINGCAST_TEST_DATA", raising=False)
    with pytest.raises(ConfigError, match=r"parent process removed.*RINGCAST_SECRET_FILE"):
        Node()


def test_a_child_process_learns_that_the_secret_was_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_SECRET", new_key(1).line())
    Node(listen="0.0.0.0:0")
    program = "import ringcast; ringcast.Node(listen='0.0.0.0:0')"
    child = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "parent process removed" in child.stderr


async def test_a_second_project_is_told_to_name_its_cluster(tmp_path: Path) -> None:
    async with Node(discovery=[], hosts=[MODULE], store=f"sqlite:///{tmp_path}/bank.db") as bank:
        shop = Node(discovery=[Seeds([bank.address])], hosts=[MODULE], store=f"sqlite:///{tmp_path}/shop.db")
        with pytest.raises(ConfigError, match=r"different application.*RINGCAST_CLUSTER"):
            await shop.start()


@simulated
async def test_a_step_without_a_name_and_a_condition_without_lambda_are_explained() -> None:
    async def without_name(trip: Any) -> None:
        await trip.context.step(print, 1)

    async def without_lambda(trip: Any) -> None:
        await trip.context.until(trip.state, name="wait")

    async with cluster(1, hosts=[MODULE]) as c:
        use(without_name)
        with pytest.raises(TypeError, match="takes a name first"):
            await c.ref(Trip, 1).lenient()
        use(without_lambda)
        with pytest.raises(RuntimeError, match=r"until\(lambda: self.state"):
            await c.ref(Trip, 1).lenient()


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="a pid namespace needs root on Linux")
def test_the_first_process_of_a_container_stops_during_its_imports(tmp_path: Path) -> None:
    (tmp_path / "stopped.py").write_text("import os, signal\nos.kill(os.getpid(), signal.SIGTERM)\nos._exit(7)\n")
    command = ["unshare", "--pid", "--fork", sys.executable, "-m", "ringcast", "up", "stopped", "--alone"]
    assert subprocess.run(command, cwd=tmp_path, check=False).returncode == 0

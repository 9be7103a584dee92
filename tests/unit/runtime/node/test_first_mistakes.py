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


async def test_a_hosted_module_that_is_not_imported_is_named() -> None:
    warnings = await warnings_at_the_start(hosts=("ringcast.errors", "__main__", "reports.tasks"))
    [warning] = (line for line in warnings.splitlines() if "is not imported" in line)
    assert warning.startswith("'reports.tasks' is in hosts")


@pytest.mark.parametrize("name", [field.name for field in fields(NodeConfig)])
def test_each_field_of_the_configuration_refuses_nonsense(name: str) -> None:
    nonsense: dict[str, Any] = {name: "false"}
    with pytest.raises(ConfigError, match=name):
        NodeConfig(**nonsense)


async def test_a_worker_without_a_secret_says_who_removed_it(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    assert "parent process" not in await warnings_at_the_start()
    monkeypatch.setenv("RINGCAST_REMOVED_SECRET", str(os.getppid()))
    node = Node(discovery=[])  # A job's worker may import a module that creates one.
    with pytest.raises(ConfigError, match=r"parent process removed.*RINGCAST_SECRET_FILE"):
        await node.start()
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

"""The files in deploy/ pass their validators, and set only variables that exist."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests import servers

pytestmark = pytest.mark.slow

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
BIN = Path(sys.executable).parent


def output_of(program: str, *arguments: str) -> str:
    path = shutil.which(program, path=BIN) or shutil.which(program)
    if path is None and sys.platform != "linux":
        pytest.skip(f"{program} is not installed")
    assert path is not None, f"{program} is missing, though the dev extra has it"
    done = subprocess.run([path, *arguments], cwd=DEPLOY, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_kubernetes_objects_match_their_schemas() -> None:
    assert output_of("kubernetes-validate", "--strict", "kubernetes.yaml").count("passed for") == 3
    assert output_of("kubernetes-validate", "--strict", "kubernetes-replicas.yaml").count("passed for") == 3
    assert output_of("kubernetes-validate", "--strict", "kubernetes-gateway.yaml").count("passed for") == 2


def test_compose_file_matches_its_schema() -> None:
    assert "ok" in output_of("check-jsonschema", "--builtin-schema=vendor.compose-spec", "compose.yaml")


def test_hadolint_finds_nothing() -> None:
    assert output_of("hadolint", "Containerfile", "service.Containerfile") == ""


def test_prometheus_accepts_its_configuration() -> None:
    assert "SUCCESS" in output_of(servers.program("promtool", "prometheus"), "check", "config", "prometheus.yaml")


def test_systemd_finds_nothing(tmp_path: Path) -> None:
    unit = tmp_path / "ringcast@shop.service"
    unit.write_text((DEPLOY / "ringcast@.service").read_text().replace("/opt/ringcast/bin", str(BIN)))
    assert output_of(servers.program("systemd-analyze", "systemd"), "verify", str(unit)) == ""


def test_the_image_is_built_without_this_folder() -> None:
    """Setuptools would take it for a second package, and then refuse to build or leave the application out."""
    assert "deploy" in (DEPLOY / "Containerfile.dockerignore").read_text().splitlines()
    assert re.search(r"rm -rf /source/deploy .*pip install", (DEPLOY / "Containerfile").read_text())


@pytest.mark.parametrize(
    "name",
    [
        "Containerfile",
        "kubernetes.yaml",
        "kubernetes-replicas.yaml",
        "kubernetes-gateway.yaml",
        "compose.yaml",
        "ringcast@.service",
    ],
)
def test_variables_exist(name: str) -> None:
    known = re.findall(r"RINGCAST_\w+", (DEPLOY.parent / "docs/reference/configuration.md").read_text())
    assert set(re.findall(r"RINGCAST_\w+", (DEPLOY / name).read_text())) <= set(known)


def test_systemd_accepts_the_unit_of_the_lan_guide(tmp_path: Path) -> None:
    [text] = re.findall(r"```ini\n(.*?)```", (DEPLOY.parent / "docs/guides/lan.md").read_text(), re.DOTALL)
    unit = tmp_path / "lab.service"
    unit.write_text(text.replace("/opt/lab/.venv/bin", str(BIN)))
    assert output_of(servers.program("systemd-analyze", "systemd"), "verify", str(unit)) == ""

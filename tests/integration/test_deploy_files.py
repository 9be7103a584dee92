"""The files in deploy/ pass their validators, set only variables that exist, and fit each other and the manual."""

import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from ringcast import NodeConfig
from ringcast.runtime.http.extras import HTTP
from tests import servers
from tests.project.test_docs import DOCS, blocks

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


def container_in(manifest: str) -> dict[str, Any]:
    objects = yaml.safe_load_all((DEPLOY / manifest).read_text())
    [workload] = [one for one in objects if one["kind"] in ("Deployment", "StatefulSet")]
    container: dict[str, Any] = workload["spec"]["template"]["spec"]["containers"][0]
    return container


def without_comments(name: str) -> str:
    return re.sub(r"(?m)^\s*#.*\n", "", (DEPLOY / name).read_text())


@pytest.mark.parametrize(
    ("manifest", "image"),
    [
        ("kubernetes.yaml", "Containerfile"),
        ("kubernetes.yaml", "service.Containerfile"),
        ("kubernetes-replicas.yaml", "Containerfile"),
        ("kubernetes-replicas.yaml", "service.Containerfile"),
        ("kubernetes-gateway.yaml", "Containerfile"),
    ],
)
def test_each_probe_has_a_port_that_the_image_opens(manifest: str, image: str) -> None:
    container = container_in(manifest)
    settings = " ".join([without_comments(image), *container["args"]])
    opened = {int(port) for port in re.findall(r"(?:RINGCAST_HTTP=|--http )0\.0\.0\.0:(\d+)", settings)}
    numbers = {port["name"]: port["containerPort"] for port in container["ports"]}
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        assert numbers[container[probe]["httpGet"]["port"]] in opened, probe


def test_the_service_image_can_open_that_port_with_the_requirements_of_an_earlier_release() -> None:
    earlier = "starlette uvicorn"  # which FastAPI and its server have brought
    [install] = re.findall(r"pip install .*", without_comments("service.Containerfile"))
    assert set(HTTP) <= set(f"{earlier} {install}".replace("-", "_").split())


@pytest.mark.parametrize(
    "name", ["kubernetes.yaml", "kubernetes-replicas.yaml", "kubernetes-gateway.yaml", "compose.yaml"]
)
def test_nothing_is_set_that_an_existing_image_or_cluster_may_refuse(name: str) -> None:
    """An image may lack prometheus_client or an option, and a cluster the action `sleep`."""
    for setting in ("RINGCAST_HTTP", "RINGCAST_CONFIG", "sleep:"):
        assert setting not in without_comments(name)


@pytest.mark.parametrize("name", ["kubernetes-gateway.yaml", "compose.yaml"])
def test_a_gateway_has_both_hooks(name: str) -> None:
    assert '--authenticate, "shop:user_of", --authorize, "shop:owns"' in without_comments(name)


@pytest.mark.parametrize("manifest", ["kubernetes.yaml", "kubernetes-replicas.yaml", "kubernetes-gateway.yaml"])
def test_the_settings_in_comments_are_valid(manifest: str, tmp_path: Path) -> None:
    text = (DEPLOY / manifest).read_text().replace("# - {name:", "- {name:")
    [sleep] = re.findall(r"`(preStop: .*?)`", text)
    text, count = re.subn(r"preStop:\n +exec:\n.*", sleep, text)
    assert count == 1
    (tmp_path / manifest).write_text(text)
    assert "passed for" in output_of("kubernetes-validate", "--strict", str(tmp_path / manifest))


def test_a_machine_can_be_drained_while_the_database_makes_all_replicas_unready() -> None:
    *_, budget = yaml.safe_load_all((DEPLOY / "kubernetes-replicas.yaml").read_text())
    assert budget["spec"] == {
        "maxUnavailable": 1,
        "unhealthyPodEvictionPolicy": "AlwaysAllow",
        "selector": {"matchLabels": {"app": "shop"}},
    }


@pytest.mark.parametrize("manifest", sorted(path.name for path in DEPLOY.glob("kubernetes*.yaml")))
def test_the_upgrade_guide_has_the_commands_for_each_manifest(manifest: str) -> None:
    objects = yaml.safe_load_all((DEPLOY / manifest).read_text())
    [name] = [f"{one['kind'].lower()}/{one['metadata']['name']}" for one in objects if "template" in one["spec"]]
    [row] = re.findall(rf"(?m)^\| {manifest} \|.*", (DOCS / "operations/upgrade.md").read_text())
    assert f"`kubectl set image {name} {container_in(manifest)['name']}=shop:2`" in row
    assert f"`kubectl rollout undo {name}`" in row


def test_the_production_guide_names_no_commit() -> None:
    """A commit cannot contain its own hash, so the page would always name the release before."""
    page = DOCS / "operations/production.md"
    assert any("archive/COMMIT.tar.gz" in block.text for block in blocks(page))
    assert re.findall(r"\b[0-9a-f]{8,40}\b", page.read_text()) == []


def test_the_advised_job_processes_fit_their_container_even_if_all_reach_their_limit() -> None:
    page = (DOCS / "operations/production.md").read_text()
    [(small, large)] = re.findall(r"\| Settings \| `(.+?)` \| `(.+?)` \|", page)
    node_and_server = 135  # MiB, as that page says
    for settings, limit in ((small, 512), (large, 2048)):
        [(workers, memory)] = re.findall(r"^job_workers=(\d+),job_memory=(\d+)MiB$", settings)
        NodeConfig(job_workers=int(workers), job_memory=int(memory) << 20)
        assert node_and_server + 2 * int(workers) * int(memory) <= limit

    assert f"RINGCAST_CONFIG=pace_tells=true,{small}\n" in page
    for manifest in ("kubernetes.yaml", "kubernetes-replicas.yaml"):
        assert container_in(manifest)["resources"]["limits"] == {"memory": "512Mi"}
        assert f'# - {{name: RINGCAST_CONFIG, value: "{small}"}}' in (DEPLOY / manifest).read_text()

"""The files in deploy/ work with the manual's commands, which are read from its pages.

pytest does not find this file by itself, because it needs the cluster of `__main__`.

No acknowledged call may be lost or repeated. Failed calls are only reported, because the guest can starve its nodes.
The cluster has one machine, and Debian stands in for the base image. Of compose.yaml, only the nodes run.
"""

import json
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import httpx
import psycopg
import pytest
import yaml

from tests import servers
from tests.platforms.kubernetes import cluster, guest
from tests.platforms.kubernetes.downloads import LOGS, SHARE
from tests.platforms.kubernetes.load import losing_no_call
from tests.project.test_docs import DOCS, ROOT, blocks

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]

PROJECT = SHARE / "shop"
STATUS = "ringcast status --node 127.0.0.1:7400"


def block_of_deploy_page(text: str) -> str:
    [found] = [block.text for block in blocks(DOCS.parent / "deploy/README.md") if text in block.text]
    return found


def upgrade_command(manifest: str) -> str:
    [command] = re.findall(rf"^\| {manifest} \|.*?`(.+?)`", (DOCS / "operations/upgrade.md").read_text(), re.MULTILINE)
    return str(command)


def run(script: str, **variables: str) -> str:
    output = cluster.run(script, folder=PROJECT, **variables)
    print(f"$ {script}\n{output}")
    return output


def pods(app: str) -> list[dict[str, Any]]:
    return list(json.loads(cluster.run(f"kubectl get pods --selector app={app} --output json"))["items"])


def wait_for_pods(app: str, count: int) -> None:
    """Wait until there are exactly `count` pods, all ready and none stopping."""

    def serves(pod: dict[str, Any]) -> bool:
        is_ready = any(container["ready"] for container in pod["status"].get("containerStatuses", ()))
        return is_ready and "deletionTimestamp" not in pod["metadata"]

    guest.wait_until(lambda: [serves(pod) for pod in pods(app)] == [True] * count, f"{count} pods of {app} are ready")


def rotate(recipe: Callable[[], str], status: Callable[[], str]) -> None:
    """Repeat a recipe through the three steps, and check that all nodes then accept only the new key."""

    def accepted_keys() -> set[tuple[str, ...]]:
        return {tuple(node["secret"]["accepts"]) for node in json.loads(status())["nodes"]}

    guest.wait_until(accepted_keys, "the cluster is healthy")
    [new] = re.findall(r"added the new key (\w+)", recipe())
    for result in (f"promoted the new key {new}", "dropped the old key"):
        # The recipe fails, and must change nothing, until the previous step has reached all nodes.
        assert result in guest.wait_until(recipe, result)
    guest.wait_until(lambda: accepted_keys() == {(new,)}, "all nodes accept only the new key")


@pytest.fixture
def database() -> Iterator[str]:
    """Run PostgreSQL outside the guest, and return its address for pods and containers."""
    with tempfile.NamedTemporaryFile("w", buffering=1) as rules:
        rules.write("host all all 10.0.0.0/8 trust\nhost all all 127.0.0.1/32 trust\nlocal all all trust\n")
        Path(rules.name).chmod(0o644)
        settings = {"listen_addresses": f"127.0.0.1,{guest.HOST}", "hba_file": rules.name}
        with servers.postgresql_server(settings=settings) as server:
            yield server.address.replace("127.0.0.1", guest.HOST)


@pytest.fixture(autouse=True)
def project(request: pytest.FixtureRequest, database: str) -> Iterator[None]:
    """Give a test its own copy of deploy/. Afterwards keep its pods' logs, and empty the cluster."""
    shutil.rmtree(PROJECT, ignore_errors=True)
    shutil.copytree(ROOT / "deploy", PROJECT / "deploy")
    yield
    logs = "kubectl get pods,events; kubectl logs --selector app --prefix --tail=-1 --ignore-errors || true"
    (LOGS / f"{request.node.name}.log").write_text(cluster.run(logs))
    cluster.run("""
        kubectl delete statefulsets,deployments,horizontalpodautoscalers,poddisruptionbudgets,secrets --all
        kubectl delete pods --all --grace-period=1
        kubectl delete services --field-selector metadata.name!=kubernetes
        kubectl delete events --all
    """)


def replicas_manifest(*uncommented: str) -> list[dict[str, Any]]:
    """Return the objects of kubernetes-replicas.yaml, with the named variables no longer in comments."""
    text = (ROOT / "deploy/kubernetes-replicas.yaml").read_text()
    for name in uncommented:
        assert f"# - {{name: {name}," in text
        text = text.replace(f"# - {{name: {name},", f"- {{name: {name},")
    return list(yaml.safe_load_all(text))


def container_of(deployment: dict[str, Any]) -> dict[str, Any]:
    container: dict[str, Any] = deployment["spec"]["template"]["spec"]["containers"][0]
    return container


def create_secret(database: str) -> None:
    run("ringcast secret new deploy/shop.secret")
    values = f"--from-literal=store='{database}?schema=ringcast' --from-literal=database={database}"
    run(f"kubectl create secret generic shop --from-file=secret=deploy/shop.secret {values}")


def test_the_production_guides_image_serves_as_replicas(database: str) -> None:
    with psycopg.connect(database) as connection:
        connection.execute("CREATE TABLE orders (id integer PRIMARY KEY, customer text)")
        connection.execute("CREATE TABLE entries (id serial PRIMARY KEY, order_id integer, cents integer)")
    create_secret(database)
    # The steps of deploy/README.md.
    deployment, *others = replicas_manifest("DATABASE_URL")
    container_of(deployment)["image"] = "service:1"
    del container_of(deployment)["args"]
    cluster.apply(deployment, *others)

    wait_for_pods("shop", 2)  # the autoscaler's minimum
    guest.wait_until(lambda: "2 members, agreed" in run(f"kubectl exec deployment/shop -- {STATUS}"), "both agree")
    first, second = (f"http://{pod['status']['podIP']}:8000" for pod in pods("shop"))
    with httpx.Client(timeout=guest.WAIT_LIMIT, trust_env=False) as http:
        http.put(f"{first}/orders/1?customer=ann&cents=950").raise_for_status()
        guest.wait_until(lambda: http.get(f"{second}/accounts/ann").text == "950", "the order is booked")


def run_jobs(deployment: dict[str, Any], jobs: list[tuple[str, int, float]]) -> list[int | str]:
    """Run jobs of `shop`, each a name with its arguments, in one web replica of 512 MiB, which must survive.

    Returns:
        For each job, the pid of its process or its error.
    """
    container = container_of(deployment)
    assert container["resources"]["limits"] == {"memory": "512Mi"}
    container["image"] = "shop:2"
    del container["args"]
    container["command"] = ["uvicorn", "--factory", "shop:web", "--host", "0.0.0.0"]
    cluster.apply(deployment)
    wait_for_pods("shop", 1)
    [pod] = pods("shop")
    url = f"http://{pod['status']['podIP']}:8000"

    with httpx.Client(timeout=guest.WAIT_LIMIT, trust_env=False, transport=httpx.HTTPTransport(retries=5)) as http:
        outcomes: list[int | str] = http.post(f"{url}/jobs", json=jobs).raise_for_status().json()
    # Each of these is 0 again in a container that was restarted.
    memory = run("kubectl exec deployment/shop -- sh -c 'cd /sys/fs/cgroup; grep . memory.peak memory.events'")
    assert "memory.events:oom_kill 0" in memory
    assert [container["restartCount"] for container in pods("shop")[0]["status"]["containerStatuses"]] == [0]
    return outcomes


def test_with_job_memory_a_job_that_exceeds_the_pods_limit_fails_alone(database: str) -> None:
    create_secret(database)
    deployment, *_ = replicas_manifest("RINGCAST_CONFIG")
    # The first job is still running when the second fails, and the others come after it.
    # A process has about 50 of its 150 MiB before any job.
    jobs: list[tuple[str, int, float]] = [("export", 90, 60), ("report", 600, 0), *[("report", 90, 1)] * 3]
    before, large, *after = run_jobs(deployment, jobs)
    assert "MemoryError" in str(large)
    assert "job_memory" in str(large)
    assert [outcome for outcome in (before, *after) if isinstance(outcome, str)] == []


def test_without_options_a_burst_of_jobs_on_16_cores_kills_no_pod(database: str) -> None:
    create_secret(database)
    deployment, *_ = replicas_manifest()
    container_of(deployment)["env"].append({"name": "IMITATED_CORES", "value": "16"})
    # A process has about 30 MB of its own once it has imported `shop`, so this makes it 50 MB.
    outcomes = run_jobs(deployment, [("report", 20, 3)] * 100)
    assert [outcome for outcome in outcomes if isinstance(outcome, str)] == []
    print(f"{len(set(outcomes))} processes ran the jobs")
    assert len(set(outcomes)) >= 4
    # With the guest's single core, the pool would have stopped at four by itself.
    assert "job_workers" in run("kubectl logs deployment/shop")


def test_the_statefulset_of_the_last_release_is_upgraded_and_rotates_its_secret(database: str) -> None:
    build, *commands, status = block_of_deploy_page("kubectl apply").splitlines()
    assert build.endswith("--tag shop:1 ."), "this image has been built outside the guest"
    run("\n".join(commands), DATABASE_URL=database)
    guest.wait_until(lambda: run(status), "the cluster is healthy")
    run("kubectl apply --filename deploy/kubernetes-gateway.yaml")
    wait_for_pods("shop-gateway", 2)
    gateway = "http://" + run("kubectl get service shop-api --output 'jsonpath={.spec.clusterIP}'")

    with losing_no_call(gateway):
        run(upgrade_command("kubernetes.yaml"))
        run("kubectl rollout status statefulset/shop")
        run(upgrade_command("kubernetes-gateway.yaml"))
        run("kubectl rollout status deployment/shop-gateway")
        wait_for_pods("shop-gateway", 2)
    assert {pod["spec"]["containers"][0]["image"] for pod in pods("shop") + pods("shop-gateway")} == {"shop:2"}

    with losing_no_call(gateway):
        rotate(lambda: run(block_of_deploy_page("kubectl patch")), lambda: cluster.run(f"{status} --json"))
    assert run("kubectl get secret shop --output 'jsonpath={.data.store}' | base64 --decode") == database

    # The new pod has only the new key.
    with losing_no_call(gateway):
        run("kubectl delete pod shop-1")
        wait_for_pods("shop", 3)
    guest.wait_until(lambda: run(status), "the cluster is healthy")


def test_compose_rotates_its_secret_without_a_restart(database: str) -> None:
    # The nodes use the server outside the guest. Each health check starts Python, so frequent ones would fill it.
    changes = {"image": "shop:2", "environment": {"RINGCAST_STORE": database}, "healthcheck": {"interval": "60s"}}
    (PROJECT / "deploy/compose.override.yaml").write_text(yaml.safe_dump({"services": {"shop": changes}}))
    (PROJECT / "deploy/.env").write_text("POSTGRES_PASSWORD=unused\n")
    run("ringcast secret new deploy/shop.secret")
    guest.run("rm -rf /srv/deploy; cp -a /share/shop/deploy /srv; chown 10001 /srv/deploy/shop.secret")

    def in_guest(script: str) -> str:
        return guest.run(f'cd /srv/deploy; sudo() {{ "$@"; }}\n{script}')

    def start_times() -> str:
        return in_guest("docker inspect --format '{{.State.StartedAt}}' $(docker compose ps --quiet)")

    guest.start_daemon("dockerd", "dockerd")
    try:
        guest.wait_until(lambda: guest.run("docker info"), "Docker answers")
        in_guest("docker compose up --detach --no-build --no-deps --pull never shop")
        status = f"docker compose exec -T shop {STATUS}"
        guest.wait_until(lambda: "3 members, agreed" in in_guest(status), "the cluster has formed")
        started = start_times()
        rotate(lambda: in_guest(block_of_deploy_page("sudo tee")), lambda: in_guest(f"{status} --json"))
        assert start_times() == started
        assert in_guest("stat --format '%u %a' shop.secret") == "10001 600"
    finally:
        (LOGS / "compose.log").write_text(in_guest("docker compose logs || cat /var/log/dockerd.log"))
        # Docker makes the firewall drop forwarded packets, which would cut off the pods of a later test.
        in_guest('docker compose down --timeout 1; kill "$(cat /run/docker.pid)"; iptables --policy FORWARD ACCEPT')

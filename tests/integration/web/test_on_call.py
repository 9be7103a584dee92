"""Incidents of real processes reach the people on call, through a real Prometheus and the real Sentry SDK."""

import json
import re
import time
from collections.abc import Callable
from pathlib import Path

import httpx
import pytest

from tests.integration.web.processes import Commands
from tests.servers import Server, free_port, program, redis_server
from tests.unit.runtime.http.web_client import LIMIT, fetch

pytestmark = pytest.mark.slow

ALERTS = Path(__file__).parents[3] / "deploy/alerts.yaml"


def prometheus(targets: list[str], folder: Path) -> Server:
    """Return a server with the shipped rules. They wait one second here; alert_cases.yaml checks their own times."""
    (folder / "alerts.yaml").write_text(re.sub(r" for: \w+", " for: 1s", ALERTS.read_text()))
    job = {"job_name": "shop", "static_configs": [{"targets": targets}]}
    often = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    config, port = folder / "prometheus.json", free_port()
    config.write_text(json.dumps({"global": often, "rule_files": ["alerts.yaml"], "scrape_configs": [job]}))
    flags = [f"--config.file={config}", f"--storage.tsdb.path={folder}/tsdb", f"--web.listen-address=127.0.0.1:{port}"]
    return Server(f"127.0.0.1:{port}", port, [program("prometheus"), *flags], folder / "prometheus.log")


def wait_until(holds: Callable[[], bool], seen: Callable[[], object]) -> None:
    end = time.monotonic() + LIMIT
    while not holds():
        assert time.monotonic() < end, seen()
        time.sleep(0.2)


def test_each_staged_incident_fires_an_alert_and_bugs_reach_sentry(tmp_path: Path) -> None:
    def firing() -> set[str]:
        reply = fetch(server.address, "/api/v1/alerts")
        alerts = reply.json()["data"]["alerts"] if reply.status == 200 else ()
        return {one["labels"]["alertname"].removeprefix("Ringcast") for one in alerts if one["state"] == "firing"}

    def crashes() -> set[tuple[str, str]]:
        events = map(json.loads, (tmp_path / "sentry.jsonl").read_text().splitlines())
        raised = [event["exception"]["values"][-1] for event in events if "exception" in event]
        places = [(one["type"], one["stacktrace"]["frames"][-1]) for one in raised if "stacktrace" in one]
        return {(name, str(frame.get("context_line")).strip()) for name, frame in places}

    with redis_server() as store, Commands(tmp_path, RINGCAST_STORE=store.address) as commands:
        node = commands.start("up", "--node=on_call:node", "--alone", "--http=127.0.0.1:0")
        url = commands.start("gateway", "on_call", "--http=127.0.0.1:0", f"--seed={node['address']}")["url"]
        web = commands.enter_context(httpx.Client(base_url=url, timeout=LIMIT, trust_env=False))
        server = prometheus([node["http"], url.removeprefix("http://")], tmp_path)
        commands.callback(server.kill)
        server.start()
        wait_until(lambda: web.get("/readyz").is_success, firing)
        assert web.post("/Account/ann/add").status_code == 204
        assert web.post("/Account/ann/charge").status_code == 500
        for incident in ("hot_key", "crash_loop", "failed_items"):
            assert web.post(f"/Stage/1/{incident}").status_code == 204
        wait_until(lambda: {"ActorOverloaded", "ActorKeepsFailing", "FailedItems"} <= firing(), firing)
        assert "StoreFailing" not in firing()
        assert ("KeyError", 'return order["currency"]') in crashes()
        assert (tmp_path / "sentry.jsonl").read_text().count('"type": "KeyError"') == 1
        assert ("ConnectionError", 'raise ConnectionError("the mail server is down")') in crashes()

        store.stop()
        for key in ("bob", "ann"):  # one has to load its state, and one to save it
            assert web.post(f"/Account/{key}/add", headers={"Idempotency-Key": "k"}).status_code == 503
        assert web.post("/Account/eve/add").json()["certainty"] == "NOT_SENT"
        web.post("/Stage/1/blocked_loop")
        wait_until(lambda: {"StoreFailing", "LoopBlocked", "GatewayErrors"} <= firing(), firing)
        node["process"].kill()
        wait_until(lambda: "NodeDown" in firing() and web.get("/readyz").status_code == 503, firing)
        assert web.get("/livez").is_success

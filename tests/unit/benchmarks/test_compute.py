"""The comparison with Ray: where Ray may run, its settings, and its way into the README. Nothing here imports Ray."""

import glob
import os
import socket
from collections import defaultdict
from pathlib import Path

import pytest

from benchmarks.compute import quiet_ray
from benchmarks.harness.comparison import markdown
from benchmarks.report import compute, headlines


@pytest.fixture(autouse=True)
def _closed_machine(monkeypatch: pytest.MonkeyPatch) -> None:  # pyright: ignore[reportUnusedFunction]
    monkeypatch.setattr(socket, "if_nameindex", lambda: [(1, "lo")])
    monkeypatch.setattr(glob, "glob", lambda pattern: [])
    monkeypatch.setattr(quiet_ray, "version", lambda name: quiet_ray.VERSION)
    monkeypatch.setattr(os, "environ", {"RAY_ADDRESS": "auto", "RAY_USE_TLS": "1", "RAY_USAGE_STATS_ENABLED": "1"})


@pytest.mark.parametrize(
    ("owner", "name", "found", "reason"),
    [
        (socket, "if_nameindex", [(1, "lo"), (2, "eth0")], "nothing but a loopback"),
        (glob, "glob", ["/dev/accel0"], "TPUs"),
        (quiet_ray, "version", "99.0.0", "not for 99.0.0"),
    ],
)
def test_ray_is_refused_where_it_could_call_out(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, owner: object, name: str, found: object, reason: str
) -> None:
    monkeypatch.setattr(owner, name, lambda *_: found)
    with pytest.raises(SystemExit, match=reason):
        quiet_ray.prepare(str(tmp_path))


def test_no_inherited_setting_reaches_ray(tmp_path: Path) -> None:
    options = quiet_ray.prepare(str(tmp_path))
    assert (options["address"], options["include_dashboard"]) == ("local", False)
    assert not {"RAY_ADDRESS", "RAY_USE_TLS"} & os.environ.keys()
    assert os.environ["RAY_USAGE_STATS_ENABLED"] == os.environ["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] == "0"
    assert Path(os.environ["HOME"], "ray_bootstrap_config.yaml").exists()


def test_rays_ratios_join_the_headlines() -> None:
    titles = [sources[0][1] for sources in headlines.SOURCES.values() if sources[0][0] == "actors"]
    actors = markdown(["Workload", "ringcast", "A"], [[title, "7 /s", "1 /s (7.0×)"] for title in titles])
    ray = compute.table_of(defaultdict(lambda: 10.0), defaultdict(lambda: 5.0, calls=200.0))
    found = headlines.read(
        f"<!-- begin actors -->\n{actors}\n<!-- end actors --><!-- begin ray -->\n{ray}\n<!-- end ray -->"
    )
    assert "| Concurrent remote calls | 7 /s | 7.0× A, 20× Ray |" in headlines.readme_table(found)
    assert headlines.Headline("Remote call with a 40 MB array", "10.0 µs", {"Ray": "0.50×"}) in found

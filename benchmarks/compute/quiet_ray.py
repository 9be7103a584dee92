"""Keeps Ray from contacting anything outside this machine, which it does by default.

The settings were checked in the source of `VERSION`. Check each place again before you change that.

* It posts usage statistics (``dashboard/modules/usage_stats/usage_stats_head.py``).
* It asks the metadata addresses of three clouds, also with statistics and the dashboard off, unless the home folder has
  a cluster's configuration (``get_cluster_config_to_report`` in ``_common/usage/usage_lib.py``).
* It connects a socket to a public DNS server to learn its own address, also if it is given one
  (``get_node_ip_address`` in ``_private/services.py``), and whenever ``RAY_USE_TLS`` is set (``_common/tls_utils.py``).
* It asks Google's metadata server if it finds a TPU (``_private/accelerators/tpu.py``). No setting prevents that.
* ``ray.init`` looks for a running cluster to join, and serves a dashboard.

Settings can fail, so Ray also runs only where there is no network but the loopback.
"""

import glob
import os
import socket
from importlib.metadata import version
from pathlib import Path
from typing import Any

VERSION = "2.61.0"


def refusal() -> str | None:
    """Return why Ray must not start in this process, or None."""
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        return "Ray runs only in a network namespace with nothing but a loopback: use `python -m benchmarks page ray`"
    if glob.glob("/dev/accel*") or glob.glob("/dev/vfio/[0-9]*"):
        return "Ray may take /dev/accel* or /dev/vfio/* for TPUs, and then asks a metadata server: use another machine"
    if version("ray") != VERSION:
        return f"the settings of {__name__} were checked for Ray {VERSION}, and not for {version('ray')}"
    return None


def prepare(home: str) -> dict[str, Any]:
    """Set this process's environment, or exit, before Ray is imported. Return the options for ``ray.init``.

    Args:
        home: An empty folder. Its path must be short, because Ray puts Unix sockets there.
    """
    if why := refusal():
        raise SystemExit(why)
    Path(home, "ray_bootstrap_config.yaml").write_text("max_workers: 0\n")
    for name in [name for name in os.environ if name.startswith("RAY_")]:
        del os.environ[name]
    os.environ.update(
        HOME=home,
        RAY_USAGE_STATS_ENABLED="0",
        RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0",  # Despite its name, it applies on Linux too.
        # With these two, other programs neither slow down nor end its workers.
        RAY_worker_niceness="0",
        RAY_memory_monitor_refresh_ms="0",
    )
    return {"address": "local", "include_dashboard": False, "_node_ip_address": "127.0.0.1", "_temp_dir": home}

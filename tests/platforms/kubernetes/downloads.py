"""Downloads the guest's Debian and Kubernetes, and keeps both for later runs. It installs no daemon on this machine."""

import os
import shutil
import subprocess
from pathlib import Path

from tests import servers
from tests.platforms.images import base

CACHE = base.ROOT / ".venv-kubernetes"
GUEST_ROOT = CACHE / "root"
PROGRAMS = CACHE / "conda/bin"
SHARE = CACHE / "share"
"""The guest sees this folder as /share."""
LOGS = base.ROOT / "build/kubernetes"

KUBERNETES_VERSION = "1.34"
_GUEST_PACKAGES = (
    *("user-mode-linux", "kmod", "iproute2", "iptables", "conntrack", "procps", "socat", "tini"),
    *("containerd", "runc", "containernetworking-plugins", "docker.io", "docker-cli", "docker-compose"),
)


def prepare() -> None:
    """Download what is missing, and empty the folders of the previous run."""
    base.prepare()
    servers.program("mkfs.ext4", "e2fsprogs")
    servers.program("openssl")
    for folder in (SHARE, LOGS):
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
    for folder, download in ((PROGRAMS.parent, _download_kubernetes), (GUEST_ROOT, _install_guest)):
        complete = folder.with_suffix(".complete")
        if not complete.exists():
            shutil.rmtree(folder, ignore_errors=True)
            download(folder)
            complete.touch()


def _download_kubernetes(folder: Path) -> None:
    packages = [f"kubernetes-{part}={KUBERNETES_VERSION}" for part in ("server", "node", "client")]
    options = ["--quiet", "--yes", f"--prefix={folder}", "--override-channels", "--channel=conda-forge"]
    subprocess.run(["micromamba", "create", *options, *packages, "etcd", "coredns"], check=True)


def _install_guest(root: Path) -> None:
    subprocess.run(["cp", "--archive", base.DEBIAN, root], check=True)
    # With this policy, and without /proc and /sys, a package can neither start a daemon nor change the running kernel.
    policy = root / "usr/sbin/policy-rc.d"
    policy.write_text("#!/bin/sh\nexit 101\n")
    policy.chmod(0o755)
    environment = os.environ | {"DEBIAN_FRONTEND": "noninteractive"}
    install = ["install", "--no-install-recommends", "--option=Dpkg::Options::=--force-unsafe-io", *_GUEST_PACKAGES]
    for arguments in (["update"], install, ["clean"]):
        command = ["chroot", str(root), "apt-get", "-qq", "--yes", *arguments]
        subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)

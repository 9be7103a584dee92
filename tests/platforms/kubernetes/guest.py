"""The guest: Debian on User-mode Linux, a kernel that is an ordinary process of this machine.

A kubelet and a container engine change cgroups, sysctls and firewall rules, so they run only in this guest. The guest
and the control plane are in network and pid namespaces of their own, which have no route out and end with the run. The
guest's command port and its kubelet ask for no authentication, so `boot` refuses to run anywhere else.

The guest has one processor, and starts a program about ten times as slowly as this machine does.
"""

import json
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import httpx

from tests import namespaces, servers
from tests.platforms.kubernetes.downloads import CACHE, GUEST_ROOT, LOGS, PROGRAMS

HOST = "10.77.0.1"
"""The address at which the guest reaches the control plane, DNS and PostgreSQL. guest-init.sh repeats both."""
ADDRESS = "10.77.0.2"
PODS = "10.88.0.0/24"
SERVICES = "10.96.0.0/24"

WAIT_LIMIT = 900.0
"""Seconds for one command or condition. It only ends a run that hangs."""

_COMMAND_PORT = 2200
_POD_NETWORK = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "plugins": [
        {
            "type": "bridge",
            "bridge": "cni0",
            "isDefaultGateway": True,
            "hairpinMode": True,
            "ipam": {"type": "host-local", "subnet": PODS},
        }
    ],
}
_CONTAINERD = """
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:1"
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d"}
"""
_DOCKER = {
    # Docker uses the images that containerd has unpacked for the kubelet, which saves minutes.
    "containerd": "/run/containerd/containerd.sock",
    "containerd-namespace": "k8s.io",
    "features": {"containerd-snapshotter": True},
    "dns": [HOST],
}


def make_disk() -> None:
    """Write a new disk from the guest's files, so that no run sees what an earlier one has left."""
    [modules] = (GUEST_ROOT / "usr/lib/uml/modules").iterdir()
    shutil.copytree(modules, GUEST_ROOT / "lib/modules" / modules.name, symlinks=False, dirs_exist_ok=True)
    subprocess.run(["chroot", GUEST_ROOT, "depmod", modules.name], check=True)
    shutil.copy(Path(__file__).with_name("guest-init.sh"), GUEST_ROOT / "init")
    for name in ("kubelet", "kube-proxy"):
        shutil.copy(PROGRAMS / name, GUEST_ROOT / "usr/local/bin")
    settings = {
        "etc/cni/net.d/10-pods.conflist": json.dumps(_POD_NETWORK),
        "etc/containerd/config.toml": _CONTAINERD,
        "etc/docker/daemon.json": json.dumps(_DOCKER),
    }
    for name, text in settings.items():
        (GUEST_ROOT / name).parent.mkdir(parents=True, exist_ok=True)
        (GUEST_ROOT / name).write_text(text)
    disk = CACHE / "disk"
    disk.unlink(missing_ok=True)
    subprocess.run([servers.program("mkfs.ext4", "e2fsprogs"), "-q", "-d", GUEST_ROOT, disk, "12G"], check=True)


def boot() -> None:
    """Start the guest, and wait until it runs commands. It ends with this process, the first of its pid namespace."""
    if not namespaces.is_apart() or os.getpid() != 1:
        raise RuntimeError("the guest may run only in the namespaces that `python -m tests.platforms.kubernetes` makes")
    network = f"""
        ip tuntap add tap0 mode tap
        ip address add {HOST}/24 dev tap0
        ip link set tap0 up
        ip route add {PODS} via {ADDRESS}
        ip route add {SERVICES} via {ADDRESS}
    """
    # The kernel is a program that needs its own Debian's libraries. These mounts are private to the namespace.
    mounts = """
        mount --rbind /dev root/dev
        mount --types proc proc root/proc
        mount --bind . root/mnt
    """
    subprocess.run(["sh", "-ec", network + mounts], cwd=CACHE, check=True)

    # On one core, because each system call of the guest is a switch between two processes.
    command = ["taskset", "--cpu-list", str(max(os.sched_getaffinity(0))), "chroot", str(GUEST_ROOT), "linux.uml"]
    command += [
        "mem=6G",
        "ubd0=/mnt/disk",
        "root=/dev/ubda",
        "rw",
        "init=/init",
        "hostfs=/mnt/share",
        "uml_dir=/mnt/uml",
    ]
    command += ["vec0:transport=tap,ifname=tap0,depth=128", "con=null", "con0=null,fd:1"]
    # Through a pipe, because the kernel cannot poll a console that is a file.
    through_pipe = ["sh", "-c", '"$@" 2>&1 | cat >"$0"', str(LOGS / "console")]
    subprocess.Popen([*through_pipe, *command], stdin=subprocess.DEVNULL, start_new_session=True)
    wait_until(lambda: run("echo booted", limit=5), "the guest runs commands", limit=300)


class CommandFailed(AssertionError):
    """A command's exit status was not 0."""

    def __init__(self, command: str, output: str) -> None:
        super().__init__(f"$ {command}\n{output}")


def run(script: str, *, limit: float = WAIT_LIMIT) -> str:
    """Run a bash script in the guest up to its first error, and return its output."""
    with socket.create_connection((ADDRESS, _COMMAND_PORT), timeout=limit) as connection:
        connection.sendall(f'(set -e\n{script}\n) </dev/null; echo "\nstatus $?"; exit\n'.encode())
        with connection.makefile(errors="replace") as reply:
            output, _, status = reply.read().rpartition("\nstatus ")
    if status.strip() != "0":
        raise CommandFailed(script, output)
    return output.strip()


def start_daemon(name: str, command: str) -> None:
    run(f"setsid --fork {command} >>/var/log/{name}.log 2>&1")


def wait_until[T](condition: Callable[[], T], what: str, *, limit: float = WAIT_LIMIT) -> T:
    """Return the first true result of `condition`. A command or a request that fails counts as false."""
    deadline = time.monotonic() + limit
    failure: Exception | None = None
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
        except (OSError, CommandFailed, httpx.HTTPError) as error:
            failure = error
        time.sleep(2)
    raise TimeoutError(f"not within {limit:.0f} s: {what}") from failure

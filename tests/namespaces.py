"""Network namespaces: one that has only the loopback, or a small LAN of them on one bridge.

Each host of the LAN has an interface ``eth0`` with an address and a loopback of its own; nothing is
routed anywhere else. All of it is gone at the end, whatever happened.
"""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import NamedTemporaryFile

_APART = "BENCHMARKS_APART"


@dataclass(frozen=True)
class Host:
    """One host of the LAN."""

    namespace: str
    address: str
    switch: str = ""
    port: str = ""

    def command(self, *words: str) -> list[str]:
        """Return the command line that runs `words` on this host."""
        return ["ip", "netns", "exec", self.namespace, *words]

    def unplug(self) -> None:
        """Stop the switch from passing this host's packets. Its interface stays up, as behind a dead switch."""
        _ip("-n", self.switch, "link", "set", self.port, "nomaster")

    def plug_in(self) -> None:
        """Undo `unplug`."""
        _ip("-n", self.switch, "link", "set", self.port, "master", "br0")

    def set_cable(self, *, is_in: bool) -> None:
        """Pull the cable or put it back, which the host sees as the loss and return of its carrier."""
        _ip("-n", self.switch, "link", "set", self.port, "up" if is_in else "down")

    def set_address(self, network: str) -> None:
        """Replace the host's address by another, such as ``10.88.0.1/24``."""
        _ip("-n", self.namespace, "address", "flush", "dev", "eth0")
        _ip("-n", self.namespace, "address", "add", network, "dev", "eth0")


def why_not() -> str | None:
    """Return why this machine cannot make namespaces, or None if it can."""
    if shutil.which("ip") is None:
        return "there is no `ip` command (Debian: iproute2)"
    name = f"rct{os.getpid()}"
    made = subprocess.run(["ip", "netns", "add", name], capture_output=True, text=True)
    if made.returncode:
        return f"network namespaces cannot be made here: {made.stderr.strip()}"
    subprocess.run(["ip", "netns", "delete", name], check=True)
    return None


def is_apart() -> bool:
    """Return whether `run_apart` started this process, and no route leads anywhere."""
    return _APART in os.environ and not Path("/proc/net/route").read_text().splitlines()[1:]


def run_apart(command: Sequence[str]) -> int | None:
    """Run a command where only the loopback exists and no outside name resolves. Its processes end with it.

    Returns:
        Its exit code. None if it was not run: this process is such a command itself, or cannot make namespaces.
    """
    if _APART in os.environ or shutil.which("unshare") is None:
        return None
    with NamedTemporaryFile("w", buffering=1) as resolver:
        resolver.write("nameserver 127.0.0.1\n")
        os.chmod(resolver.name, 0o644)
        user = ["--map-current-user", "--keep-caps"] if os.getuid() else []
        prepare = 'ip link set lo up && mount --bind "$0" /etc/resolv.conf && exec "$@"'
        apart = ["unshare", *user, "--net", "--pid", "--mount-proc", "--kill-child", "sh", "-c", prepare, resolver.name]
        if subprocess.run([*apart, "true"], capture_output=True).returncode:
            return None
        return subprocess.call([*apart, *command], env=os.environ | {_APART: "1"})


@contextlib.contextmanager
def lan(count: int) -> Iterator[Sequence[Host]]:
    """Create a bridge with hosts numbered from 10.77.0.1, and remove everything at the end."""
    stem = f"rc{os.getpid()}-{os.urandom(3).hex()}"  # test runs in containers may have the same pid
    switch = f"{stem}s"
    hosts = [Host(f"{stem}h{number}", f"10.77.0.{number}", switch, f"p{number}") for number in range(1, count + 1)]
    with contextlib.ExitStack() as undo:
        _add(undo, switch)
        _ip("-n", switch, "link", "add", "br0", "type", "bridge", "forward_delay", "0", "mcast_snooping", "0")
        _ip("-n", switch, "link", "set", "br0", "up")
        for host in hosts:
            _add(undo, host.namespace)
            port = host.port
            peer = ("peer", "name", "eth0", "netns", host.namespace)
            _ip("-n", switch, "link", "add", port, "type", "veth", *peer)
            _ip("-n", switch, "link", "set", port, "master", "br0", "up")
            _ip("-n", host.namespace, "address", "add", f"{host.address}/24", "dev", "eth0")
            _ip("-n", host.namespace, "link", "set", "lo", "up")
            _ip("-n", host.namespace, "link", "set", "eth0", "up")
        yield hosts


def _add(undo: contextlib.ExitStack, namespace: str) -> None:
    _ip("netns", "add", namespace)
    undo.callback(_ip, "netns", "delete", namespace)


def _ip(*words: str) -> None:
    done = subprocess.run(["ip", *words], capture_output=True, text=True)
    if done.returncode:
        raise OSError(f"ip {' '.join(words)}: {done.stderr.strip()}")

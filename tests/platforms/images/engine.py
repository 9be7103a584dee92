"""Builds images with buildah, and runs them with unshare and chroot, so that no container daemon is needed."""

import contextlib
import json
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from tests.platforms.images.base import PYTHON_HOME

WAIT_LIMIT = 90.0

_MOUNT_AND_RUN = """
mount --bind "$0" "$0"
mount -t proc proc "$0/proc"
mount -t tmpfs -o mode=755 dev "$0/dev"
mkdir -m 1777 "$0/dev/shm"
for device in null zero urandom; do
  touch "$0/dev/$device"
  mount --bind "/dev/$device" "$0/dev/$device"
done
mount -o remount,bind,ro "$0"
exec "$@"
"""


@dataclass
class Container:
    """A running image. `process` is unshare, whose only child is the container's pid 1."""

    process: subprocess.Popen[bytes]
    log: Path

    def wait_until(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + WAIT_LIMIT
        while not condition():
            assert self.process.poll() is None, "the container has exited"
            assert time.monotonic() < deadline, "the container took too long"
            time.sleep(0.1)

    def wait_for_output(self, text: str) -> None:
        self.wait_until(lambda: text in self.log.read_text())

    def stop(self, number: signal.Signals) -> int:
        """Send one signal to pid 1, and return its exit status."""
        [first_process] = psutil.Process(self.process.pid).children()
        first_process.send_signal(number)
        return self.process.wait(WAIT_LIMIT)


@dataclass
class Image:
    """The files of a built image, and its OCI configuration."""

    root: Path
    config: dict[str, Any]

    @property
    def stop_signal(self) -> signal.Signals:
        return signal.Signals[self.config.get("StopSignal", "SIGTERM")]

    @contextlib.contextmanager
    def run(self, *arguments: str, **variables: str) -> Iterator[Container]:
        """Run the image as ``docker run --read-only --network=host`` would."""
        command = ["unshare", "--mount", "--pid", "--ipc", "--kill-child", "sh", "-ec", _MOUNT_AND_RUN, str(self.root)]
        command += ["chroot", f"--userspec={self.config['User']}", str(self.root)]
        command += ["env", "--ignore-environment", "--default-signal", f"--chdir={self.config['WorkingDir']}"]
        command += [*self.config["Env"], *(f"{name}={value}" for name, value in variables.items())]
        command += [*self.config.get("Entrypoint", ()), *(arguments or self.config["Cmd"])]
        with tempfile.NamedTemporaryFile() as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
            container = Container(process, Path(log.name))
            try:
                yield container
            finally:
                if process.poll() is None:
                    container.stop(signal.SIGKILL)
                print(container.log.read_text())  # pytest shows it after a failure


class Builder:
    """Keeps its images in one folder, and pulls none."""

    def __init__(self, folder: Path) -> None:
        self._command = ["buildah", f"--root={folder}/store", f"--runroot={folder}/run", "--storage-driver=vfs"]

    def add_base(self, name: str, *folders: Path) -> None:
        """Make an image from the contents of some folders."""
        container = self._buildah("from", "scratch")
        for folder in folders:
            self._buildah("add", container, str(folder), "/")
        self._buildah("config", f"--env=PATH={PYTHON_HOME}/bin:/usr/local/bin:/usr/sbin:/usr/bin", container)
        self._buildah("commit", "--rm", container, name)

    def build(self, context: Path, file: str) -> Image:
        tag = context.name
        self._build(context, file, tag)
        root = self._buildah("mount", self._buildah("from", "--pull-never", tag))
        description = json.loads(self._buildah("inspect", "--type=image", tag))
        return Image(Path(root), description["OCIv1"]["config"])

    def export(self, context: Path, file: str, tag: str, *, layout: Path) -> None:
        """Build an image into an OCI layout, under the name that containerd and Docker look up for `tag`."""
        self._build(context, file, tag)
        self._buildah("push", "--disable-compression", tag, f"oci:{layout}:docker.io/library/{tag}")

    def _build(self, context: Path, file: str, tag: str) -> None:
        options = ["--isolation=chroot", "--pull-never", f"--file={context / file}", f"--tag={tag}"]
        self._buildah("build", *options, str(context))

    def _buildah(self, *arguments: str) -> str:
        done = subprocess.run([*self._command, *arguments], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()

"""`CodeFolder`: the folder of ``up --code``. The workers of one machine may share it.

    DIGEST/           a release's modules and data files
    DIGEST.archive    the same as they were sent. A process that uses the release holds a shared lock on this file.
    DIGEST.package    in its place, if there are data files. After a rollback, 0.12 would fail on such an archive.
    current           the latest release with which a worker has started

A release counts only once it has its archive, which is written last, so a power cut leaves no part of one. Files that
the application has written or changed beside its modules are never removed.
"""

import contextlib
import os
import re
import shutil
import sys
from collections.abc import Generator
from pathlib import Path

from ringcast.errors import ConfigError
from ringcast.system import files
from ringcast.system.locks import lock

from ...workers.application.importer import LOCAL
from .archive import DataFile, ModuleSource, ReleaseArchive, digest_of
from .release import DIGEST, CodeRelease

_STAND_IN = """\
# ringcast: local
# Each machine has its own copy of this module. The release's packages would hide it, so this file runs it.
def _run_own_copy(relative):
    import os, sys

    paths = (os.path.join(root, relative) for root in sys.path)
    own = next((path for path in paths if os.path.isfile(path) and not os.path.samefile(path, __file__)), None)
    if own is None:
        raise ModuleNotFoundError(f"{__name__} is marked `# ringcast: local`, and this machine has no {relative}")
    globals()["__file__"] = own
    globals().get("__path__", []).append(os.path.dirname(own))
    with open(own, "rb") as file:
        exec(compile(file.read(), own, "exec"), globals())


_run_own_copy(RELATIVE)
"""


class CodeFolder:
    """The releases on one machine. Its methods block, and raise `OSError` if the disk fails."""

    def __init__(self, path: str) -> None:
        """Create the folder. Raise `ConfigError` if it cannot be written."""
        self._path = Path(path).expanduser().absolute()
        self._held: dict[str, int] = {}
        """The locked descriptor of each archive that this process uses."""
        try:
            self._path.mkdir(0o700, parents=True, exist_ok=True)
            os.close(files.open_file(self._path / "lock"))
        except OSError as error:
            raise ConfigError(f"--code {path}: it takes a folder that this node may write to: {error}") from None

    @contextlib.contextmanager
    def _alone(self) -> Generator[None]:
        """Keep the machine's other workers, and other threads, from changing the folder."""
        descriptor = files.open_file(self._path / "lock")
        try:
            lock(descriptor, waits=True)
            yield
        finally:
            os.close(descriptor)

    def _archive_path(self, digest: str) -> Path:
        with_data = self._path / f"{digest}.package"
        return with_data if with_data.exists() else with_data.with_suffix(".archive")

    def packed(self, digest: str) -> bytes:
        """Return a release as it was sent."""
        return self._archive_path(digest).read_bytes()

    def install(self, packed: bytes) -> str:
        """Unpack a release unless it is there, `hold` it, and return its digest."""
        archive = ReleaseArchive.unpacked(packed)
        digest = digest_of(packed)
        with self._alone():
            if not self._is_whole(digest):
                self._archive_path(digest).unlink(missing_ok=True)
                self._unpack(archive, self._path / digest)
                suffix = "package" if archive.data_files else "archive"
                self._write(self._path / f"{digest}.{suffix}", packed)
            self._hold(digest)
        return digest

    def _is_whole(self, digest: str) -> bool:
        return self._archive_path(digest).is_file() and (self._path / digest).is_dir()

    def _unpack(self, archive: ReleaseArchive, root: Path) -> None:
        root.mkdir(exist_ok=True)
        files.flush_folder(self._path)
        for name, module in archive.modules.items():
            relative = module.path(name)
            path = root / relative
            path.parent.mkdir(parents=True, exist_ok=True)
            content = self._content_of(module, relative)
            _write_synced(path, content)
            if content.startswith(b"#!"):  # An archive has no mode for a module, because 0.12 could not read that.
                path.chmod(0o700)
        for relative, file in archive.data_files.items():
            self._unpack_data(file, root / relative)
        for folder in _folders_of(archive):
            files.flush_folder(root / folder)

    def _unpack_data(self, file: DataFile, path: Path) -> None:
        """Write a data file whole or not at all. So one that is there was changed by the application, and stays."""
        if not path.exists():
            path.parent.mkdir(parents=True, exist_ok=True)
            unfinished = self._path / "writing"
            _write_synced(unfinished, file.content)
            if file.is_executable:
                unfinished.chmod(0o700)
            files.replace(unfinished, path)

    def _content_of(self, module: ModuleSource, relative: str) -> bytes:
        """Return a module's source, or a stand-in if the sender or this machine has marked its copy as local."""
        copies = (Path(root, relative) for root in sys.path if Path(root).parent != self._path)
        if module.source is None or any(copy.is_file() and LOCAL.search(copy.read_bytes()) for copy in copies):
            return _STAND_IN.replace("RELATIVE", ascii(relative)).encode()
        return module.source

    def hold(self, digest: str) -> bool:
        """Keep all workers from removing a release. Return False if it is not there."""
        with self._alone():
            if is_there := self._is_whole(digest):
                self._hold(digest)
        return is_there

    def _hold(self, digest: str) -> None:
        if digest not in self._held:
            self._held[digest] = files.open_file(self._archive_path(digest))
            lock(self._held[digest], is_shared=True, waits=True)

    def activate(self, digest: str) -> tuple[str, ...]:
        """Put a release first on the import path, and return the modules to import."""
        sys.path.insert(0, str(self._path / digest))
        return ReleaseArchive.unpacked(self.packed(digest)).entry_modules

    def is_in_release(self, path: Path, digest: str) -> bool:
        """Return whether a path lies among a release's modules."""
        return path.resolve().is_relative_to((self._path / digest).resolve())

    def current(self) -> CodeRelease | None:
        """Return the latest release with which a worker has started."""
        try:
            return CodeRelease.parse((self._path / "current").read_text(errors="replace"))
        except FileNotFoundError:
            return None

    def set_current(self, release: CodeRelease) -> None:
        """Record that a worker runs a release. Once that is settled, remove the releases that no worker uses."""
        with self._alone():
            current = self.current()
            if current is None or release > current:
                current = release
                self._write(self._path / "current", release.feature.encode())
            if release.is_settled:
                self._remove_unused(kept={release.digest, current.digest})

    def _remove_unused(self, kept: set[str]) -> None:
        for digest in self._held.keys() - kept:
            os.close(self._held.pop(digest))
        for path in [*self._path.glob("*.archive"), *self._path.glob("*.package")]:
            if re.fullmatch(DIGEST, path.stem) and path.stem not in kept and not _is_held(path):
                self._remove(path.stem)

    def _remove(self, digest: str) -> None:
        """Remove a release's files, and the folders that this leaves empty."""
        archive = ReleaseArchive.unpacked(self.packed(digest))
        files.remove(self._archive_path(digest))
        root = self._path / digest
        for name, module in archive.modules.items():
            with contextlib.suppress(OSError):
                files.remove(root / module.path(name))
        for relative, file in archive.data_files.items():
            path = root / relative
            with contextlib.suppress(OSError):
                if path.stat().st_size == len(file.content) and path.read_bytes() == file.content:
                    files.remove(path)
        for folder in _folders_of(archive):
            shutil.rmtree(root / folder / "__pycache__", ignore_errors=True)
            with contextlib.suppress(OSError):
                (root / folder).rmdir()

    def close(self) -> None:
        """Let go of all releases."""
        while self._held:
            os.close(self._held.popitem()[1])

    def _write(self, path: Path, content: bytes) -> None:
        unfinished = self._path / "writing"
        _write_synced(unfinished, content)
        files.replace(unfinished, path)
        files.flush_folder(self._path)


def _folders_of(archive: ReleaseArchive) -> list[Path]:
    """Return the relative paths of a release's folders, each before its parent."""
    paths = [*(module.path(name) for name, module in archive.modules.items()), *archive.data_files]
    folders = {folder for path in paths for folder in Path(path).parents}
    return sorted(folders, reverse=True)


def _write_synced(path: Path, content: bytes) -> None:
    with path.open("wb") as file:
        file.write(content)
        file.flush()
        files.flush_to_disk(file.fileno())


def _is_held(path: Path) -> bool:
    descriptor = files.open_file(path)
    try:
        lock(descriptor)
    except BlockingIOError:
        return True
    finally:
        os.close(descriptor)
    return False

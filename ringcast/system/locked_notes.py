"""Small notes that a user's processes on one machine share. Each lasts as long as some process holds it open.

A note is a file with a lock, in a private folder. The lock belongs to the open file, so a child that inherits the
descriptor keeps the note alive, and the system ends it however its holders end.

A cleaner of temporary files must not end a note. Its writer touches it regularly, which suffices for cleaners that go
by age. If it is removed all the same, those who have read it before still have it open. The others notice the gap in
the folder's *index*, and on Linux find the file among those that processes have open.
"""

import contextlib
import os
import stat
import sys
import tempfile
from collections.abc import Generator, Iterator

from .forks import close_inherited, notify_after_fork
from .locks import lock, unlock

_INDEX = "index"
"""The file that names the living notes below its own name. Its lock lets one process at a time use the folder."""

_SUFFIX = ".note"
_BYTES_MAX = 1 << 20


class ForeignFileError(OSError):
    """The folder, or something in it, may be controlled by another user. The message says what to do."""


class MemoryNotes:
    """`LockedNotes` that only the users of this object share. Windows and simulations have these."""

    def __init__(self) -> None:
        self._notes: dict[str, bytes] = {}

    @contextlib.contextmanager
    def locked(self) -> Generator[dict[str, bytes]]:
        yield dict(self._notes)

    def write(self, name: str, content: bytes) -> None:
        self._notes[name] = content

    def descriptor(self, name: str) -> int | None:
        """Return None, because there is nothing to inherit."""
        return None

    def release(self, name: str) -> None:
        """End a note."""
        self._notes.pop(name, None)

    def touch(self) -> None:
        """Do nothing, because no cleaner finds these notes."""

    def close(self) -> None:
        """Do nothing, because nothing is open."""


if sys.platform == "win32":
    SharedNotes = MemoryNotes

    def open_notes(name: str) -> SharedNotes:
        """Return notes that are shared with nobody."""
        return MemoryNotes()

else:

    class LockedNotes:
        """One process's access to a folder of notes."""

        def __init__(self, path: str) -> None:
            self._path = path
            self._own: dict[str, int] = {}
            """The descriptors that hold the locks of this object's notes."""
            self._others: dict[str, int] = {}
            """Descriptors of the other notes, which stay readable through them if their files are removed."""
            self._folder = -1
            """The folder's descriptor, during `locked`."""
            notify_after_fork(self)

        @contextlib.contextmanager
        def locked(self) -> Generator[dict[str, bytes]]:
            """Yield the living notes by name. Nobody else writes any during the block.

            Raises:
                BlockingIOError: If another process is in such a block. It may be suspended, so this does not wait.
                ForeignFileError: If the folder is not private.
            """
            with contextlib.ExitStack() as stack:
                self._folder = self._open_folder()
                stack.callback(os.close, self._folder)
                index = self._open_file(_INDEX, os.O_RDWR | os.O_CREAT)
                stack.callback(os.close, index)
                lock(index)
                stack.callback(unlock, index)  # A child that another thread has just forked may have the descriptor.

                listed = set(_read(index).decode(errors="replace").split())
                self._find_others(listed)
                self._forget_ended()
                yield {name: _read(descriptor) for name, descriptor in (self._others | self._own).items()}

                living = {_INDEX, *self._own, *self._others}
                if living != listed:
                    _replace(index, "\n".join([_INDEX, *sorted(living - {_INDEX})]).encode())

        def write(self, name: str, content: bytes) -> None:
            """Create one of this object's notes, or replace its content. Call this only inside `locked`."""
            if name not in self._own:
                self._own[name] = self._open_file(name + _SUFFIX, os.O_RDWR | os.O_CREAT | os.O_EXCL)
                lock(self._own[name])
            _replace(self._own[name], content)

        def descriptor(self, name: str) -> int | None:
            """Return the descriptor that a process must inherit to keep one of this object's notes alive."""
            return self._own.get(name)

        def release(self, name: str) -> None:
            """Give a note up. It ends when the processes that have inherited it have ended too."""
            if name in self._own:
                os.close(self._own.pop(name))

        def touch(self) -> None:
            """Make this object's notes look new to cleaners of temporary files."""
            for descriptor in self._own.values():
                with contextlib.suppress(OSError):
                    os.utime(descriptor)

        def close(self) -> None:
            """Remove the files of the notes that have ended, and close those of other processes."""
            with contextlib.suppress(OSError), self.locked():
                pass
            while self._others:
                os.close(self._others.popitem()[1])

        def forked(self) -> None:
            """Keep a fork of this process from prolonging its notes."""
            close_inherited(self._own.values())

        def _open_folder(self) -> int:
            with contextlib.suppress(FileExistsError):
                os.mkdir(self._path, 0o700)
            _require_own(os.lstat(self._path), self._path, is_folder=True)  # for a clear message
            folder = os.open(self._path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            return _checked(folder, self._path, is_folder=True)

        def _open_file(self, name: str, flags: int) -> int:
            path = os.path.join(self._path, name)
            with contextlib.suppress(FileNotFoundError):
                _require_own(os.lstat(name, dir_fd=self._folder), path)
            return _checked(os.open(name, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600, dir_fd=self._folder), path)

        def _is_open(self, name: str) -> bool:
            return name in self._own or name in self._others

        def _find_others(self, listed: set[str]) -> None:
            """Open the notes that this object has not seen yet, also those whose files a cleaner has removed."""
            for file_name in os.listdir(self._folder):
                name = file_name.removesuffix(_SUFFIX)
                if file_name == _INDEX or self._is_open(name):
                    continue
                with contextlib.suppress(FileNotFoundError):  # A cleaner is at work.
                    if name == file_name:
                        _require_own(os.lstat(name, dir_fd=self._folder), os.path.join(self._path, name))
                    else:
                        self._others[name] = self._open_file(file_name, os.O_RDONLY)

            is_complete = _INDEX in listed and all(map(self._is_open, listed - {_INDEX}))
            if not is_complete:
                for name, link in _removed_notes(os.path.realpath(self._path)):
                    if not self._is_open(name):
                        with contextlib.suppress(OSError):  # Its process has ended, or is another user's.
                            self._others[name] = _checked(os.open(link, os.O_RDONLY | os.O_NONBLOCK), link)

        def _forget_ended(self) -> None:
            """Remove the notes whose locks nobody holds any more."""
            for name, descriptor in list(self._others.items()):
                try:
                    lock(descriptor, is_shared=True)
                except BlockingIOError:
                    continue
                os.close(self._others.pop(name))
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(name + _SUFFIX, dir_fd=self._folder)

    SharedNotes = LockedNotes | MemoryNotes

    def open_notes(name: str) -> SharedNotes:
        """Return this user's notes of some name. Nothing is created before their first use.

        They are in the temporary folder, unless systemd has made a ``RuntimeDirectory=`` of that name. Services can
        share one of those although each has a temporary folder of its own.
        """
        shared = [path for path in os.environ.get("RUNTIME_DIRECTORY", "").split(":") if os.path.basename(path) == name]
        return LockedNotes(os.path.join(shared[0] if shared else tempfile.gettempdir(), f"{name}-{os.geteuid()}"))

    def _read(descriptor: int) -> bytes:
        return os.pread(descriptor, min(os.fstat(descriptor).st_size, _BYTES_MAX), 0)

    def _replace(descriptor: int, content: bytes) -> None:
        if os.pwrite(descriptor, content, 0) < len(content):
            raise OSError("the temporary folder is full: free some space there")
        os.ftruncate(descriptor, len(content))

    def _checked(descriptor: int, path: str, *, is_folder: bool = False) -> int:
        """Return a descriptor if `_require_own` accepts its file, and otherwise close it."""
        try:
            _require_own(os.fstat(descriptor), path, is_folder=is_folder)
        except OSError:
            os.close(descriptor)
            raise
        return descriptor

    def _require_own(found: os.stat_result, path: str, *, is_folder: bool = False) -> None:
        """Raise `ForeignFileError` unless this is a plain file of this user's, or a folder of this user's alone."""
        if stat.S_ISLNK(found.st_mode):
            fault = "is a symbolic link"
        elif found.st_uid != os.geteuid():
            fault = f"belongs to another user ({found.st_uid})"
        elif not (stat.S_ISDIR if is_folder else stat.S_ISREG)(found.st_mode):
            fault = "is not a folder" if is_folder else "is not a plain file"
        elif is_folder and found.st_mode & 0o077:
            fault = f"is open to other users (mode {stat.S_IMODE(found.st_mode):04o})"
        elif not is_folder and found.st_nlink > 1:
            fault = "is a hard link"
        else:
            return
        raise ForeignFileError(f"{path} {fault}: remove it, or give all nodes of this machine another TMPDIR")

    def _removed_notes(folder: str) -> Iterator[tuple[str, str]]:
        """Yield each removed note of a folder that some process has open, with a path to it. Only Linux knows them."""
        ending = f"{_SUFFIX} (deleted)"
        for pid in filter(str.isdigit, _entries("/proc")):
            for number in _entries(f"/proc/{pid}/fd"):
                link = f"/proc/{pid}/fd/{number}"
                try:
                    parent, file_name = os.path.split(os.readlink(link))
                except OSError:
                    continue
                if parent == folder and file_name.endswith(ending):
                    yield file_name.removesuffix(ending), link

    def _entries(folder: str) -> list[str]:
        try:
            return os.listdir(folder)
        except OSError:
            return []

"""Backup files, which hold a store's records in a form that belongs to no kind of store.

A file is the line `_MAGIC`, a line with the format's number, and a sequence of frames. A frame's header has the length
of its body, a CRC of all bodies up to and including this one, and a CRC of these two numbers. A damaged length is thus
never believed, and a frame that is missing or out of place is noticed. A body is the msgpack array of a table's name
and its records. The last frame is empty, so that a file which is cut between two frames is not taken for whole.

A backup is written under a temporary name, and gets its own once it is verified and on disk.
"""

import asyncio
import contextlib
import os
import struct
from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from pathlib import Path
from typing import IO, Any, cast
from zlib import crc32

import msgpack

from ringcast.system import files, private

from .transfer import Batch, Table, not_empty, pack, refusal

_MAGIC = b"ringcast backup\n"
_FORMAT = b"1\n"
_FIELDS = struct.Struct(">II")
_CRC = struct.Struct(">I")
_HEADER = _FIELDS.size + _CRC.size

_unpack = cast("Callable[..., Any]", msgpack.unpackb)  # pyright: ignore[reportUnknownMemberType]


class BackupSource:
    """A backup file as a `TransferSource`."""

    store_id: str | None = None

    def __init__(self, path: Path) -> None:
        """Name the file without opening it."""
        self.name = str(path)
        self._path = path
        self._file: IO[bytes] | None = None

    async def open(self) -> None:
        """See `TransferSource`. The whole file is checked, so that a damaged one leaves the target untouched."""
        with _refusing(self.name, "read"):
            if self._path.exists() and not self._path.is_file():
                raise refusal(self.name, "is not a regular file: a backup is read twice, so save it in one first")
            self._file = self._path.open("rb")
            for _ in _bodies(self._file, self.name):
                await asyncio.sleep(0)

    async def read(self) -> AsyncGenerator[Batch]:
        assert self._file is not None
        for batch in _batches(self._file, self.name):
            yield batch

    async def has_changed(self) -> bool:
        return False

    async def aclose(self) -> None:
        if self._file is not None:
            self._file.close()


class BackupTarget:
    """A backup file as a `Target`. Only its owner may read it."""

    def __init__(self, path: Path, *, overwrite: bool = False) -> None:
        """Name the file without creating it. `overwrite` allows replacing an earlier backup, but no other file."""
        self.name = str(path)
        self._path = Path(os.path.realpath(path))
        self._overwrite = overwrite
        self._cleanup = contextlib.ExitStack()
        self._file: IO[bytes]
        self._partial: Path
        self._crc = 0

    async def begin(self) -> None:
        with _refusing(self.name, "written"):
            self._require_free()
            handle, self._partial = private.new_file(self._path.parent, f"{self._path.name[:50]}.", ".partial")
            self._cleanup.callback(self._partial.unlink, missing_ok=True)
            self._file = self._cleanup.enter_context(os.fdopen(handle, "w+b"))
            self._file.write(_MAGIC + _FORMAT)

    def _require_free(self) -> None:
        if not self._path.exists():
            return
        if not self._path.is_file():
            raise refusal(self.name, "is not a regular file: name the file that the backup is to have")
        with self._path.open("rb") as file:
            start = file.read(len(_MAGIC))
        if start not in (b"", _MAGIC):
            raise not_empty(self.name, "it is not a ringcast backup. Name another file")
        if start and not self._overwrite:
            raise not_empty(self.name, "it holds a backup. Name another file, or replace it with --overwrite")

    async def write(self, batch: Batch) -> None:
        self._append(pack((batch.table.value, batch.records)))

    def _append(self, body: bytes) -> None:
        self._crc = crc32(body, self._crc)
        fields = _FIELDS.pack(len(body), self._crc)
        with _refusing(self.name, "written"):
            self._file.writelines((fields, _CRC.pack(crc32(fields)), body))

    async def read(self) -> AsyncGenerator[Batch]:
        """End the file, and see `Target`."""
        self._append(b"")
        with _refusing(self.name, "written"):
            self._file.flush()
            files.flush_to_disk(self._file.fileno())
        for batch in _batches(self._file, self.name):
            yield batch

    async def finish(self, new_id: str) -> None:
        with _refusing(self.name, "written"):
            self._require_free()
            self._file.close()
            files.replace(self._partial, self._path)
        with contextlib.suppress(OSError):  # not every file system can sync a folder
            files.flush_folder(self._path.parent)

    async def aclose(self) -> None:
        """See `Target`. An unfinished file is deleted."""
        with contextlib.suppress(OSError):  # a full disk fails again when the buffer is flushed
            self._cleanup.close()


def _batches(file: IO[bytes], name: str) -> Iterator[Batch]:
    with _refusing(name, "read"):
        for body in _bodies(file, name):
            table, records = _unpack(body, use_list=False)
            yield Batch(Table(table), records)


def _bodies(file: IO[bytes], name: str) -> Iterator[bytes]:
    """Yield the checked bodies of a file's frames, except the last."""

    def take(length: int) -> bytes:
        if len(found := file.read(length)) < length:
            raise refusal(name, f"is cut short: it ends after {file.tell():,} bytes. Fetch it again, or use another")
        return found

    def require(is_sound: bool, at: int) -> None:
        if not is_sound:
            raise refusal(name, f"is damaged after byte {at:,}. Fetch it again, or use another backup")

    file.seek(0)
    if not _MAGIC.startswith(start := file.read(len(_MAGIC))):
        raise refusal(name, f"is not a ringcast backup{_guess(start)}")
    if take(len(_FORMAT)) != _FORMAT:
        raise refusal(name, "is damaged, or was written by a newer ringcast: restore it with that release")
    so_far = 0
    while True:
        at = file.tell()
        header = take(_HEADER)
        require(header[_FIELDS.size :] == _CRC.pack(crc32(header[: _FIELDS.size])), at)
        length, crc = _FIELDS.unpack_from(header)
        body = take(length)
        so_far = crc32(body, so_far)
        require(so_far == crc, at)
        if not body:
            require(not file.read(1), at + _HEADER)
            return
        yield body


def _guess(start: bytes) -> str:
    if start.startswith(b"SQLite format 3"):
        return ", but an SQLite file: use `ringcast store copy sqlite:///FILE TO`"
    if start.startswith((b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh", b"PK")):
        return ", but a compressed file: unpack it first"
    return ", or its start is damaged: name a file that `ringcast store backup` has written"


@contextlib.contextmanager
def _refusing(name: str, done: str) -> Generator[None]:
    try:
        yield
    except OSError as error:
        raise refusal(name, f"cannot be {done}: {error.strerror or error}") from error

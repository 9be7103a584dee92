"""Tracks which nodes of this machine use a store file, by means of file locks.

A companion file, ``….db-use``, has one slot per node and durable class. A slot holds the node's description and a
one-byte lock. The system releases locks when a process ends, so a locked slot means a live node: nothing needs
renewing, and a killed node blocks no successor. The lock on the first byte guards reading and taking slots. The last
node to leave deletes the file.

The nodes of one process share one descriptor, as `lock_byte` demands.
"""

import contextlib
import os
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain, count
from pathlib import Path

from ringcast._timing.clock import monotonic
from ringcast.system import files, locks

from .store_user import StoreUser

SIZE = 2048
"""Bytes of a slot, which hold a description."""

_LOCK_TIMEOUT = 1.0
"""Seconds to wait for the lock on all slots, which others hold for microseconds."""


class InUseError(Exception):
    """Nodes of another cluster use the store."""

    def __init__(self, other: StoreUser, refused: StoreUser) -> None:
        """Record the descriptions of one conflicting node, and of the node that it keeps out."""
        super().__init__(other, refused)
        self.other = other
        self.refused = refused


class _SlotFile:
    """This process's handle on a slot file."""

    def __init__(self, path: Path, like: Path) -> None:
        self.path = path
        self.process = os.getpid()
        self.mine: dict[int, tuple[StoreUser, Callable[[], bool]]] = {}
        """This process's slots by number: the node's description and its liveness check."""
        self.handle = files.open_file(path)
        with contextlib.suppress(OSError):  # copy the database's permissions, as SQLite does for its log
            files.copy_permissions(self.handle, like)

    def is_there(self) -> bool:
        """Return whether the path still refers to the open file. The last node to leave deletes it."""
        try:
            return os.path.samestat(os.stat(self.path), os.fstat(self.handle))
        except OSError:
            return False

    def lock_all(self) -> None:
        end = monotonic() + _LOCK_TIMEOUT
        while not self._lock(0):
            if monotonic() > end:
                raise OSError(f"{self.path} is locked by a stalled process: resume or stop that process")
            time.sleep(0.001)

    def unlock_all(self) -> None:
        self._unlock(0)

    def slots(self) -> list[tuple[int, StoreUser | None]]:
        """Return the slots, each with the node that holds it; None for a free one."""
        return [(number, self._at(number)) for number in range(1, os.fstat(self.handle).st_size // SIZE)]

    def is_held(self) -> bool:
        """Return whether a node holds any slot. This process's slots come first: they need no system call."""
        return any(is_alive() for _, is_alive in self.mine.values()) or any(
            user is not None for _, user in self.slots()
        )

    def _at(self, number: int) -> StoreUser | None:
        if number in self.mine:
            user, is_alive = self.mine[number]
            if is_alive():
                return user
            self.free(number)
            return None
        if self._lock(number):
            self._unlock(number)
            return None
        return StoreUser.unpacked(files.read_at(self.handle, SIZE, number * SIZE))

    def occupy(self, number: int, user: StoreUser, is_alive: Callable[[], bool]) -> None:
        files.write_at(self.handle, user.packed()[:SIZE].ljust(SIZE), number * SIZE)
        self._lock(number)
        self.mine[number] = user, is_alive

    def free(self, number: int) -> None:
        if self.mine.pop(number, None) is not None:
            self._unlock(number)

    def _lock(self, number: int) -> bool:
        return locks.lock_byte(self.handle, number * SIZE)

    def _unlock(self, number: int) -> None:
        locks.unlock_byte(self.handle, number * SIZE)


_files: dict[Path, _SlotFile] = {}
_changing = threading.Lock()


@contextmanager
def _locked(file: Path) -> Iterator[_SlotFile]:
    """Hold the lock on all slots; delete the file if none is held at the end."""
    path = _beside(file)
    with _changing:
        table = _opened(path, file)
        is_unused = False
        try:
            yield table
            is_unused = not table.is_held()
        finally:
            if is_unused or not table.mine:
                del _files[path]
            if is_unused:
                files.close_and_remove(table.handle, path)
            else:
                table.unlock_all()
                if not table.mine:
                    os.close(table.handle)


def _opened(path: Path, file: Path) -> _SlotFile:
    """Return the open file, with the lock on all slots."""
    while True:
        table = _files.get(path)
        if table is None or table.process != os.getpid():  # a handle inherited through fork holds no locks
            table = _files[path] = _SlotFile(path, file)
        try:
            table.lock_all()
        except OSError:
            if not table.mine:
                os.close(table.handle)
                del _files[path]
            raise
        if table.is_there():
            return table
        # The file was deleted, by the last node to leave or by hand: this process's slots go into a new one.
        new = _files[path] = _SlotFile(path, file)
        for number, (user, is_alive) in table.mine.items():
            new.occupy(number, user, is_alive)
        os.close(table.handle)


class Slot:
    """The slot of one node."""

    def __init__(self, file: Path, number: int) -> None:
        """Refer to an occupied slot; see `take_slot`."""
        self._file = file
        self._number = number
        self._process = os.getpid()

    def renew(self, user: StoreUser) -> None:
        """Rewrite the description if it has changed."""
        table = _files.get(_beside(self._file))
        if table is None or self._number not in table.mine or table.mine[self._number][0] == user:
            return
        with _locked(self._file) as table:
            if self._number in table.mine:
                table.occupy(self._number, user, table.mine[self._number][1])

    def leave(self) -> None:
        """Release the slot. Further calls do nothing."""
        number = self._number
        self._number = 0
        if number and self._process == os.getpid():
            with contextlib.suppress(OSError), _locked(self._file) as table:
                table.free(number)


def take_slot(file: Path, user: StoreUser, is_alive: Callable[[], bool]) -> Slot:
    """Register a node as a user of one class's rows in a file; see `take_slots`."""
    [slot] = take_slots(file, [user], is_alive)
    return slot


def take_slots(file: Path, users: Sequence[StoreUser], is_alive: Callable[[], bool]) -> list[Slot]:
    """Register a node as a user of a file: for all of some classes, or for none. The slots are read only once.

    Args:
        file: The store file. Only its directory must exist.
        users: The node's description for each class.
        is_alive: Returns whether the node still runs, for other nodes of the same process.

    Raises:
        InUseError: If other nodes use rows of one of the classes, and this node may use them beside none.
        OSError: If locking is not possible.
    """
    file = Path(os.path.realpath(file))  # the working directory may change before the slot is released
    with _locked(file) as table:
        slots = table.slots()
        by_class: defaultdict[str, list[StoreUser]] = defaultdict(list)
        for _, other in slots:
            if other is not None:
                by_class[other.actor].append(other)

        for user in users:
            there = by_class[user.actor] + by_class[""]  # An empty name stands for all classes.
            if there and not any(map(user.may_join, there)):
                refusal = InUseError(there[0], user)
                break  # Raised outside the block, so that the file is cleaned up as usual.
        else:
            free = chain((number for number, other in slots if other is None), count(len(slots) + 1))
            taken: list[Slot] = []
            for user, number in zip(users, free, strict=False):
                table.occupy(number, user, is_alive)
                taken.append(Slot(file, number))
            return taken
    raise refusal


def is_used(file: Path) -> bool:
    """Return whether a node on this machine uses the file."""
    return bool(users_of(file))


def users_of(file: Path) -> list[StoreUser]:
    """Return the descriptions of the nodes on this machine that use the file, one for each node and class."""
    file = Path(os.path.realpath(file))
    if not _beside(file).exists():
        return []
    with _locked(file) as table:
        return [user for _, user in table.slots() if user is not None]


def _beside(file: Path) -> Path:
    """Return the slot file of a store file, whose links must be resolved."""
    return file.with_name(f"{file.name}-use")

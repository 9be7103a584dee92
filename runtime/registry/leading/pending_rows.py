"""The phase of each row that this member leads. Only the leader knows it; it is not replicated.

::

    spawned, or its host is lost or leaves
       |                  |
       v                  v
    WAITING ---------> PLACING ------> WRITING --------> STARTING -------> RUNNING <---> NOTING
          supervisor    ^  ^    host      |    committed    |      host
          runs or ends  |  |    chosen    |                 |      confirms
                        |  '--------------' no host fits    |
                        '-----------------------------------' host refuses

    any phase ---> ENDING ---> deleted, once the end is committed
                     '-------> ENDED ---> deleted, once the children that the leader stops are deleted

A write is *committed* when all replicas have it. A row whose next host is already known, as in rebalancing, goes
straight to WRITING. Most rows are RUNNING, and have no record here, which saves memory.
"""

import enum
from collections.abc import Mapping
from dataclasses import dataclass

from ..rows import RegistryRow, RowId, partition_of_row


class RowPhase(enum.Enum):
    """The phases that the module's docstring draws. The first two values are shown to users as reasons for waiting."""

    WAITING = "its supervisor is not there yet"
    PLACING = "a node is being chosen"
    WRITING = "its row is being replicated"
    STARTING = "its node starts it"
    RUNNING = "it runs"
    NOTING = "it runs, and its notes are being replicated"
    ENDING = "its end is being replicated"
    ENDED = "it has ended, and its children are being stopped"


_WITHOUT_HOST = (RowPhase.WAITING, RowPhase.PLACING)


@dataclass(slots=True)
class PendingRow:
    """The leader's record of a row in any phase but RUNNING.

    Attributes:
        phase: What the row waits for.
        is_first_start: Whether the actor was just spawned. Only restarts are rate-limited.
        is_held: Whether its host is to create the actor, but start it only on its supervisor's request.
        failure: Why the last attempt to place or start it failed, for users; None if none has failed.
    """

    phase: RowPhase
    is_first_start: bool = False
    is_held: bool = False
    failure: str | None = None

    def forget_attempt(self) -> None:
        """Forget all but the phase, because a new view or the actor's end has interrupted the attempt to start it."""
        self.is_first_start = False
        self.is_held = False
        self.failure = None


class PendingRows:
    """The records of the rows that one member is placing, starting, updating or ending."""

    def __init__(self) -> None:
        self._records: dict[RowId, PendingRow] = {}

    def __contains__(self, row_id: RowId) -> bool:
        """Return whether a row is in any phase but RUNNING."""
        return row_id in self._records

    def __getitem__(self, row_id: RowId) -> PendingRow:
        """Return the record of a row that is in any phase but RUNNING."""
        return self._records[row_id]

    def includes_any(self, rows: Mapping[RowId, RegistryRow]) -> bool:
        """Return whether any of these rows is pending. This is fast, since it iterates over the smaller side."""
        return not self._records.keys().isdisjoint(rows.keys())

    def phase(self, row_id: RowId) -> RowPhase:
        """Return the phase of an existing row."""
        record = self._records.get(row_id)
        return RowPhase.RUNNING if record is None else record.phase

    def is_running(self, row_id: RowId) -> bool:
        """Return whether the actor of an existing row runs on the row's host, so that callers may be sent there."""
        record = self._records.get(row_id)
        return record is None or record.phase is RowPhase.NOTING

    def awaits_host(self, row_id: RowId) -> bool:
        """Return whether an actor's next host has yet to be chosen. Its row may still name the previous one."""
        return self.phase(row_id) in _WITHOUT_HOST

    def has_failed(self, row_id: RowId) -> bool:
        """Return whether the last attempt to place or start an actor has failed, so that it may wait for long."""
        record = self._records.get(row_id)
        return record is not None and record.failure is not None

    def reasons_for_waiting(self) -> dict[RowId, str]:
        """Return a reason for each row that waits for a host, to be shown to users."""
        return {
            row_id: record.phase.value if record.failure is None else record.failure
            for row_id, record in self._records.items()
            if record.phase in _WITHOUT_HOST
        }

    def enter(self, row_id: RowId, phase: RowPhase) -> PendingRow:
        """Move a row to a phase other than RUNNING, and return its record."""
        record = self._records.get(row_id)
        if record is None:
            record = self._records[row_id] = PendingRow(phase)
        else:
            record.phase = phase
        return record

    def finish(self, row_id: RowId) -> None:
        """Drop the record of a row that is now RUNNING or deleted."""
        self._records.pop(row_id, None)

    def forget_attempts(self) -> None:
        """Keep only the phases when a view ends. The next view resumes each row from its phase."""
        for record in self._records.values():
            record.forget_attempt()

    def keep_only(self, partitions: set[int]) -> None:
        """Drop the records outside these partitions, because another leader may change those rows."""
        records = self._records.items()
        self._records = {row_id: record for row_id, record in records if partition_of_row(row_id) in partitions}

    def clear(self) -> None:
        """Drop all records, because another leader may change any row."""
        self._records.clear()

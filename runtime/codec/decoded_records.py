"""Decodes successive versions of a value, and reuses each record whose bytes are the same as in the version before.

Indexes and SQL views read a copy of each saved state, and most of its records have not changed since the last save.

A reused record is as good as a new one. Whoever has read it may have changed it, as by filling a cached property. So
each comes with a note of what it referred to when it was decoded (see `reuse`), and is decoded again if that differs.
No record is handed out twice in one value, so equal records stay separate objects.
"""

import contextlib
from collections.abc import Generator
from typing import Any

from ringcast.errors import CodecError

from .records import RECORD_CODES
from .reuse import NEVER_KEPT, RECORD_BYTES_MAX, KeptRecord, KeptRecords, ReusingCodec


class ReusingDecoder(ReusingCodec):
    """A codec that can decode with `KeptRecords`, in which the key of a record is its bytes."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._available: dict[object, KeptRecord] = {}
        """The records of the version before that have not been handed out again."""
        self._handed_out: dict[object, KeptRecord] = {}
        self._reused_count = 0
        self._takes_notes = False

    @contextlib.contextmanager
    def reusing(self, kept: KeptRecords) -> Generator[None]:
        """Let the block decode with the records in `kept`, and bring that up to date."""
        self._available = dict(kept.records)
        self._reused_count = 0
        # A note must be taken before any other code sees its record, so the version before decides whether to.
        self._takes_notes = kept.was_worth_adding_to
        self._hook = self._reused_or_decoded
        try:
            yield
            kept.was_worth_adding_to = kept.is_worth_adding_to(self._reused_count)
            kept.records = self._handed_out
        finally:
            self._hook = self._decode
            self._available = {}
            self._handed_out = {}

    def _reused_or_decoded(self, code: int, data: bytes) -> object:
        if len(data) > RECORD_BYTES_MAX or code not in RECORD_CODES:
            return self._decode(code, data)  # this comes back here for the records inside
        noted = self._available.pop(data, None)
        if noted is not None and noted.is_unchanged():
            self._handed_out[data] = noted
            self._reused_count += 1
            if noted is not NEVER_KEPT:
                return noted.containers[0]

        self._hook = self._decode  # a record is kept whole, and not its parts too
        try:
            record = self._decode(code, data)
        finally:
            self._hook = self._reused_or_decoded
        # A record that did not load cleanly must be reported each time.
        if self._takes_notes and noted is not NEVER_KEPT and self.failure is None and not self._doubts:
            self._handed_out[data] = self._note_of(record)
        return record

    def _note_of(self, record: object) -> KeptRecord:
        noted = self._keep(record, 0, None)
        if noted is NEVER_KEPT:  # perhaps only because the codec learns which classes are records by packing them
            with contextlib.suppress(CodecError):
                self.pack_with(KeptRecords(), lambda codec: codec.pack(record))
            noted = self._keep(record, 0, None)
        return noted

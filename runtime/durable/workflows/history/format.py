"""How a run's history is stored. No other module knows these bytes. No I/O and no clock.

The runs of an actor are items of its row. In the order of their keys, each run has:

* ``<run id>``: its header, which is written again when its status changes.
* ``<run id>:``: its call, which is written once.
* ``<run id>:<step id>``: one item for each record.

Nodes of release 0.3 read the same items, and reject a header or a record that has more fields than they know. So what
was added later is stored in disguise, and this module turns each disguise into a named field:

=========================  ==========================================================================================
field                      stored as
=========================  ==========================================================================================
`attempt`, `is_parked`     the kind ``step <attempt>``, or ``child <attempt>`` if parked. 0.3 only displays the kind.
`task`, `times`            ``@<task>@<time>@<time>…`` behind the kind, in hexadecimal
`ran_for`, `delay`         the last field, ``ran``
`survived_cancel`          ``ran`` = 0.000001
`is_reopened`              ``ran`` = -1
the whole `RunMetadata`    an internal record. 0.3 ignores records that no step asks for, and deletes them with the run.
=========================  ==========================================================================================
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, cast

import msgpack

from .records import (
    CANCEL,
    INTERNAL,
    STEP,
    TIMER,
    Cancellation,
    RunHeader,
    RunMetadata,
    StepRecord,
    StepStatus,
    StoredRun,
)

METADATA_RECORD = f"{INTERNAL}facts"
"""The name of the record that holds a run's metadata."""

UNREADABLE_HEADER = RunHeader("?", 0.0)
"""Stands in for a header that is damaged."""

_RUN_ID_LENGTH = 32
_PARKED_KIND = "child"
_RAN_IF_SURVIVED_CANCEL = 1e-6
_RAN_IF_REOPENED = -1.0

_NUMBER = (int, float)
_NONE = type(None)
_HEADER_TYPES = (str, _NUMBER, (str, _NONE), (bytes, _NONE), bool, bool, int, (str, _NONE), (list, _NONE))
_RECORD_TYPES = (str, str, int, int, (*_NUMBER, _NONE), (bytes, list, _NONE), _NUMBER, _NUMBER)
_BAD_VALUE = "a field has a value that it cannot have"

_Packer = cast("Any", msgpack).Packer
_unpack: Callable[..., Any] = cast("Any", msgpack).unpackb


def encode(value: object) -> bytes:
    """Return plain data as msgpack."""
    try:
        packed: bytes = _Packer(buf_size=256).pack(value)
    except UnicodeEncodeError:
        # An idempotency key may hold a lone surrogate, and must come back exactly as it was.
        packed = _Packer(unicode_errors="surrogatepass").pack(value)
    return packed


def decode(packed: bytes) -> Any:
    """Return the data that `encode` was given."""
    return _unpack(packed, unicode_errors="surrogatepass")


def _decode_fields(value: bytes, types: tuple[Any, ...]) -> list[Any]:
    """Decode a list that has one field of each of `types`, or raise `ValueError`."""
    try:
        fields = list(decode(value))
    except (TypeError, ValueError) as error:
        raise ValueError(f"{type(error).__name__} {error}".strip()) from None
    if len(fields) != len(types) or not all(map(isinstance, fields, types)):
        raise ValueError(_BAD_VALUE)
    return fields


def _is_wire_error(value: object) -> bool:
    """Return whether a value has the shape of a stored exception: class, message, traceback and body."""
    return isinstance(value, list) and len(cast("list[object]", value)) == 4


# ---- headers and metadata ----


def encode_header(header: RunHeader) -> bytes:
    """Return the stored form of a header."""
    return encode(header)


def decode_header(value: bytes) -> RunHeader:
    """Return the header that an item holds, or raise `ValueError` if it is damaged."""
    header = RunHeader(*_decode_fields(value, _HEADER_TYPES))
    if not 0 <= header.crashes < 100 or not (header.failure is None or _is_wire_error(header.failure)):
        raise ValueError(_BAD_VALUE)
    return header


def encode_metadata(metadata: RunMetadata) -> bytes:
    """Return the stored form of a run's metadata."""
    return encode(metadata)


def decode_metadata(value: bytes) -> RunMetadata:
    """Return stored metadata, or raise `ValueError` if it is damaged. Fields of later releases are ignored."""
    try:
        entry, is_queued, is_started, events, joined, failed, *later_fields = decode(value)
        return RunMetadata(
            entry=str(entry),
            is_queued=is_queued,
            is_started=is_started,
            events=int(events),
            joined=tuple((key, digest) for key, digest in joined),
            failed=tuple(failed),
            retried=float(later_fields[0] if later_fields else 0),
        )
    except TypeError as error:
        raise ValueError(str(error)) from None


def metadata_record(metadata: RunMetadata) -> StepRecord:
    """Return the internal record in which a run's metadata is stored."""
    return StepRecord(METADATA_RECORD, "facts", StepStatus.DONE, outcome=encode_metadata(metadata))


# ---- records ----


def encode_record(record: StepRecord) -> bytes:
    """Return the stored form of a record: the eight fields of release 0.3, with the newer ones hidden in two."""
    kind = record.kind
    if record.is_parked:
        kind = f"{_PARKED_KIND} {record.attempt}"
    elif record.attempt:
        kind = f"{kind} {record.attempt}"
    if record.task or record.times:
        numbers = (record.task, *record.times)
        kind += ("@%x" * len(numbers)) % numbers

    if record.survived_cancel:
        ran = _RAN_IF_SURVIVED_CANCEL
    elif record.is_reopened:
        ran = _RAN_IF_REOPENED
    else:
        ran = record.delay or record.ran_for
    return encode((record.name, kind, record.status, record.tries, record.due, record.outcome, record.order, ran))


def decode_record(value: bytes) -> StepRecord:
    """Return the record that an item holds, with the hidden fields taken out. Raise `ValueError` if it is damaged."""
    name, stored_kind, status, tries, due, outcome, order, ran = _decode_fields(value, _RECORD_TYPES)
    if order < 0 or not _outcome_fits_status(outcome, status):
        raise ValueError(_BAD_VALUE)

    kind_and_attempt, *hexadecimal = stored_kind.split("@")
    task, *times = [int(number, 16) for number in hexadecimal] or [0]
    kind, _, attempt = kind_and_attempt.partition(" ")
    is_parked = kind == _PARKED_KIND
    is_timer = kind == TIMER
    survived_cancel = not is_timer and ran == _RAN_IF_SURVIVED_CANCEL
    is_reopened = ran == _RAN_IF_REOPENED
    return StepRecord(
        name=name,
        kind=STEP if is_parked else kind,
        status=status,
        tries=tries,
        due=due,
        outcome=outcome,
        order=order,
        times=tuple(times),
        task=task,
        attempt=int(attempt) if attempt.isdecimal() else 0,
        is_parked=is_parked,
        delay=ran if is_timer else 0.0,
        ran_for=0.0 if is_timer or survived_cancel or is_reopened else ran,
        survived_cancel=survived_cancel,
        is_reopened=is_reopened,
    )


def _outcome_fits_status(outcome: object, status: int) -> bool:
    """Return whether a stored record is plausible: a success has no exception, and a failure has one."""
    if status == StepStatus.DONE:
        return not isinstance(outcome, list)
    if status == StepStatus.FAILED:
        return _is_wire_error(outcome)
    # Any other record may still hold the exception of an earlier try.
    return StepStatus.BEGUN <= status <= StepStatus.ABANDONED and (outcome is None or _is_wire_error(outcome))


def cancellation_record(number: int, request: Cancellation | None) -> StepRecord:
    """Return the internal record of a request to cancel a run. `number` makes its name unique in the run."""
    outcome = None if request is None else encode(request)
    return StepRecord(f"{INTERNAL}{CANCEL} {number}", CANCEL, StepStatus.DONE, outcome=outcome)


def cancellations(records: Iterable[StepRecord]) -> list[Cancellation]:
    """Return the requests to cancel that a run's records hold. Fields of later releases are ignored."""
    known_fields = len(Cancellation._fields)
    return [
        Cancellation(*decode(record.outcome)[:known_fields]) if record.outcome else Cancellation()
        for record in records
        if record.kind == CANCEL
    ]


# ---- whole runs ----


def read_runs(prefix: str, items: Iterable[tuple[str, bytes]]) -> list[StoredRun]:
    """Decode items whose keys begin with `prefix`, in the order of their keys. Return their runs, oldest first.

    A damaged item is noted in its run's `damage`, and affects no other run.
    """
    runs: dict[str, StoredRun] = {}
    id_end = len(prefix) + _RUN_ID_LENGTH
    for key, value in items:
        run_id = key[len(prefix) : id_end]
        suffix = key[id_end:]
        if not suffix:
            runs[run_id] = StoredRun(run_id, UNREADABLE_HEADER)
        run = runs.get(run_id)
        if run is None:
            continue  # a long run has ended: its header is gone, and its records are still being deleted
        try:
            _add_item(run, suffix, value)
        except ValueError as error:
            run.damage = f"its item {key} is damaged ({error}); restore the store, or drop the run"
    return sorted(runs.values(), key=lambda run: run.header.began)


def _add_item(run: StoredRun, suffix: str, value: bytes) -> None:
    """Decode one item into its run. `suffix` is what follows the run's id in the item's key."""
    if not suffix:
        run.header = decode_header(value)
    elif suffix == ":":
        run.call = value
    else:
        record = decode_record(value)
        if record.name == METADATA_RECORD:
            run.metadata = decode_metadata(record.outcome)
        else:
            run.records[record.name] = record

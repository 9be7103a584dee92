"""The stored form of the cluster's row: JSON, which an operator can read.

    {"highest": 1003, "mac": "…", "row": {"lineage": "…", "number": 1003, "addresses": ["10.0.0.5:7400"], …}}

The MAC covers `row`, with a key from the cluster's secret. It tells the cluster's own row from that of another service
with the same cluster name, and keeps whoever can write to the store from choosing the addresses that nodes dial.
`highest` is not covered, because nodes that only count on from it need no secret of the cluster. Readers ignore fields
that they do not know.
"""

import hashlib
import hmac
import json
from collections.abc import Sequence
from typing import Any

from ..messages.fields import address_of, array_of, flag_of, number_of, text_of
from .cluster_row import TIMEOUT_MAX, ClusterRowContents, Guest, first_number

_HIGHEST_MAX = (1 << 31) - (1 << 20)
"""Above this, view numbers start again at 1: an epoch has 31 bits for them."""


def encode_row(row: ClusterRowContents, key: bytes) -> bytes:
    """Return the stored form of a row."""
    fields = {
        "lineage": row.generation,
        "number": row.number,
        "addresses": row.addresses,
        "decides": row.decides,
        "timeout_ms": round(row.timeout * 1000),
        "nonce": row.nonce,
        "process": row.process,
    }
    later = {
        "announced": row.is_announced,
        "guests": row.guests,
        "checks_guests": row.checks_guests,
        "alternatives": row.alternatives,
        "classes": sorted(row.classes),
    }
    fields |= {name: value for name, value in later.items() if value}
    return _dump({"highest": row.highest, "mac": _mac(fields, key), "row": fields})


def decode_row(data: bytes | None, keys: Sequence[bytes]) -> ClusterRowContents | None:
    """Return the row in `data`, if there is one. One that none of the keys has signed, or is damaged, is foreign."""
    if data is None:
        return None
    stored = _load(data)
    if stored.keys() == {"highest"}:
        return ClusterRowContents("", 0, (), False, 0.0, "", _highest(stored))
    try:
        fields = stored["row"]
        return ClusterRowContents(
            text_of(fields["lineage"]),
            number_of(fields["number"]),
            tuple(map(address_of, array_of(fields["addresses"]))),
            flag_of(fields["decides"]),
            min(number_of(fields["timeout_ms"]) / 1000, 2 * TIMEOUT_MAX),
            text_of(fields["nonce"]),
            _highest(stored),
            text_of(fields["process"]),
            is_foreign=not any(hmac.compare_digest(_mac(fields, key), stored["mac"]) for key in keys),
            is_announced=flag_of(fields.get("announced", False)),
            guests=tuple(map(_guest_of, array_of(fields.get("guests", [])))),
            checks_guests=flag_of(fields.get("checks_guests", False)),
            alternatives=tuple(map(address_of, array_of(fields.get("alternatives", [])))),
            classes=frozenset(map(text_of, array_of(fields.get("classes", [])))),
        )
    except ValueError, TypeError, KeyError:
        nonce = hashlib.sha256(data).hexdigest()
        return ClusterRowContents(
            "", 0, ("unknown:1",), False, 0.0, nonce, _highest(stored), is_foreign=True, is_damaged=True
        )


def counted_on(data: bytes | None, start: int = 0) -> tuple[int, bytes]:
    """Reserve view numbers for a node that does not use the row otherwise. A row without a count has `start`.

    Returns:
        The highest view number so far, and the row that records the reservation and is otherwise the same.
    """
    stored = {} if data is None else _load(data)
    highest = _highest(stored) or start
    return highest, _dump(stored | {"highest": first_number(highest)})


def _guest_of(value: object) -> Guest:
    name, address, reaches, *_ = array_of(value)
    return Guest(text_of(name), address_of(address), text_of(reaches))


def _highest(stored: dict[str, Any]) -> int:
    found = stored.get("highest")
    return found if type(found) is int and 0 < found < _HIGHEST_MAX else 0


def _mac(fields: object, key: bytes) -> str:
    return hmac.new(key, b"ringcast cluster row " + _dump(fields), "sha256").hexdigest()


def _dump(value: object) -> bytes:
    return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()


def _load(data: bytes) -> dict[str, Any]:
    try:
        return {**json.loads(data)}
    except ValueError, TypeError, RecursionError:
        return {}

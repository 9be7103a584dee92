"""What members and the owner of a presence send each other, and the limits that they keep. No I/O.

A member's requests:

* ``[CHANGE, name, changes, applicants]`` sets and removes entries. The *applicants* are the ids of those whose `enter`
  still waits. The owner refuses them if the name is full, and never refuses any other.
* ``[WATCH, name, number]`` asks for a name's entries and their changes. The number is new for each such request.
* ``[UNWATCH, name]`` ends that.

The owner's notices:

* ``[ALL, name, number, entries]`` and ``[CHANGE, name, number, changes]`` answer the `WATCH` with that number.
* ``[VERDICTS, name, verdicts]`` says for the id of each applicant whether it was admitted.
"""

CHANGE = "change"
WATCH = "watch"
UNWATCH = "unwatch"
ALL = "all"
VERDICTS = "verdicts"

type Changes = dict[str, bytes | None]
"""Encoded values by the ids of their entries. None removes an entry."""

VALUE_BYTES_MAX = 4096
"""The size of an encoded value. Every reader gets every value, so values must be small."""

ENTRIES_MAX = 20_000
"""The entries of one name."""

NAMES_MAX = 20_000
"""The names in which one node has entries or subscribers."""

UNSENT_MAX = 50_000
"""The changes that wait on one node for their owners, from which no further entry is accepted.

It is well above `ENTRIES_MAX`, so that a full room whose users all leave at once does not reach it.
"""

"""Tells from a row alone whether its index entries can be trusted. No I/O.

Code without an index writes rows and leaves their entries behind. But every claim replaces a row's `owner`, and every
write its `op_id`. So code with indexes puts a *stamp* into both, four bytes that stand for the class's schema and all
its indexes:

* The `op_id` begins with the stamp: the entries are those of the payload.
* The `owner` ends with it: whoever can still write keeps them so.

Any other row gets a *repair*, a write of the same state with the right entries. It raises the version, so it fences
a late write of a former owner. Its `op_id` ends with the new version, which shows that nobody has claimed the row
since. An activation repairs its own row before it starts, and claims again if a build was first. So a build never
fences an actor that runs, and what it has done is recorded in the rows themselves.
"""

STAMP_BYTES = 4
NO_STAMP = bytes(STAMP_BYTES)
_COUNTER_BYTES = 6


def stamped_owner(node: str, stamp: bytes) -> str:
    """Return the `Claim.owner` of a node that maintains the indexes."""
    return f"{node} {stamp.hex()}"


def first_operation(stamp: bytes, random: bytes) -> int:
    """Return the number from which an activation counts its `op_id`s, given 11 random bytes."""
    return int.from_bytes(stamp + random[:6] + b"\x80" + random[6:11])  # far above any version


def repair_operation(stamp: bytes, random: bytes, ver: int) -> bytes:
    """Return the `op_id` of a repair that makes the version `ver`, given 6 random bytes."""
    return stamp + random + ver.to_bytes(_COUNTER_BYTES)


def is_repair(op_id: bytes, ver: int) -> bool:
    """Return whether a repair has made the version `ver`."""
    return int.from_bytes(op_id[-_COUNTER_BYTES:]) == ver


def is_left_out(op_id: bytes | None) -> bool:
    """Return whether a build has reported that it cannot give a row its entries. The next build tries again."""
    return op_id is not None and op_id.startswith(NO_STAMP)


def is_kept(stamp: bytes, ver: int, owner: str, op_id: bytes | None) -> bool:
    """Return whether a row's entries are right, and stay so."""
    if op_id and not op_id.startswith(stamp):
        return False
    return owner.endswith(stamped_owner("", stamp)) or (op_id is not None and is_repair(op_id, ver))

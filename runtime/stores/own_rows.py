"""Rows that ringcast keeps for itself, and that any node of any cluster may change.

Each claim of such a row is of a generation of its own, so none is refused, and each fences the one before. A mere read
should not do that. So the value is also stored as a reply, which every store can read without a claim.
"""

import uuid

from .interfaces import Claim, Claimed, Reply, Store, Write, Written

NEVER_EXPIRES = 4_000_000_000.0
"""The expiry of such a reply: a Unix time in 2096."""


async def claim_own_row(store: Store, row: str, node: str) -> Claimed:
    """Claim a row, whoever has had it."""
    claimed = await store.claim(Claim(row, uuid.uuid4().hex, 0, node))
    assert claimed is not None, "each claim is of a generation of its own"
    return claimed


async def write_own_row(store: Store, row: str, claimed: Claimed, key: str, value: bytes) -> Written:
    """Store a value as the payload of a claimed row, and as its reply under `key`."""
    reply = Reply(key, value, NEVER_EXPIRES)
    return await store.write(Write(row, claimed.ver, uuid.uuid4().bytes, 1, value, None, (reply,)))

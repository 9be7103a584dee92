"""Passes the large parts of a message through `ringcast.system.blocks`, between two nodes of one machine.

The message's announcement has an *offer*: for each block, its address and the positions of the parts that it holds. The
receiver reads or maps them, and answers with TAKEN. Only then do the pieces follow, without the parts that were taken,
and with one last byte that completes the message. So the sender still decides when a message counts as sent, and
leases, backpressure, receipts and order are the same by both ways. That byte also proves that the block was not reused
before it was taken.

If a block cannot be made, or the receiver cannot open it, all its bytes go through the socket.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection
from typing import Any

from ringcast.errors import CodecError
from ringcast.system.blocks import BLOCK_BYTES, Block, BlockPool, read_block

from ..codec.buffers import OUT_OF_BAND

Offer = list[list[Any]]
"""For each block, its address and the positions of its parts."""


def with_blocks(parts: list[memoryview], blocks: BlockPool) -> list[memoryview]:
    """Return a message's parts, with the large ones that are in no block yet copied into one if possible.

    Those are the frame, bytes and pickles, and arrays that were packed before the peer was connected.
    """
    loose = [at for at, part in enumerate(parts) if len(part) >= OUT_OF_BAND and type(part.obj) is not Block]
    if sum(len(parts[at]) for at in loose) >= BLOCK_BYTES:
        with contextlib.suppress(OSError):
            writer = blocks.writer(len(parts[loose[0]]))
            for at in loose:
                writer.add(parts[at])
            copies = dict(zip(loose, writer.finish(), strict=True))
            return [copies.get(at, part) for at, part in enumerate(parts)]
    return parts


def offer_of(parts: list[memoryview]) -> Offer:
    """Return the offer of those parts of a message that are in blocks."""
    positions: dict[Block, list[int]] = {}
    for at, part in enumerate(parts):
        if type(block := part.obj) is Block:
            positions.setdefault(block, []).append(at)
    return [[block.address, in_block] for block, in_block in positions.items()]


def take(offer: Offer, lengths: list[int], arrays: Collection[int]) -> dict[int, Any]:
    """Return all offered parts by their positions, or none if one cannot be had.

    Args:
        offer: The result of `offer_of` at the peer.
        lengths: The sizes of all parts of the message.
        arrays: The positions of those that must be writable.

    Raises:
        CodecError: If the offer is malformed.
    """
    offered = [at for _, positions in offer for at in positions]
    if len(set(offered)) < len(offered) or not all(type(at) is int and 0 <= at < len(lengths) for at in offered):
        raise CodecError("a peer sent a malformed frame: a large message was announced with invalid shared parts")
    taken: dict[int, Any] = {}
    try:
        for address, positions in offer:
            parts = read_block(address, [(lengths[at], at in arrays) for at in positions])
            taken.update(zip(positions, parts, strict=True))
    except OSError:
        return {}
    return taken

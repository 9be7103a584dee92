"""Passes the large parts of a message through `ringcast.system.blocks`, between two nodes of one machine.

The message's announcement has an *offer*: for each block, its address and the positions of the parts that it holds. The
receiver reads or maps them, and answers with TAKEN. Only then do the pieces follow, without the parts that were taken,
and with one last byte that completes the message. So the sender still decides when a message counts as sent, and
leases, backpressure, receipts and order are the same by both ways. That byte also proves that the block was not reused
before it was taken.

If a block cannot be made, or the receiver cannot open it, all its bytes go through the socket.

An array is in its block from the moment it is packed, and the receiver maps it. Bytes, text and pickles are copied in
and out. A thread makes the long copies, so that small messages pass meanwhile, as they do between pieces.

A sender must copy an array anyway, so that a later change does not reach the receiver. The simulator has no blocks,
because its faults are those of the network.

Rejected: Unix sockets without TLS, which still copy twice and would need their own authentication. Delivering with the
announcement, which saves a round trip, but could deliver a block that was reused after its connection had ended.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection
from typing import Any, cast

from ringcast.errors import CodecError
from ringcast.system.blocks import BLOCK_BYTES, Block, BlockPool, read_block
from ringcast.system.own_threads import run_in_own_thread

from ..codec.buffers import OUT_OF_BAND

Offer = list[list[Any]]
"""For each block, its address and the positions of its parts."""

ON_LOOP_BYTES = 4 << 20
"""A copy of up to this many bytes is made on the event loop. It takes about a millisecond."""


def move_to_blocks(parts: list[memoryview], blocks: BlockPool, then: Callable[[list[memoryview]], None]) -> None:
    """Copy the large parts that are in no block yet into one, if possible. Call `then` with all parts, now or later.

    Those are the frame, bytes and pickles, and arrays that were packed before the peer was connected.
    """
    loose = [at for at, part in enumerate(parts) if len(part) >= OUT_OF_BAND and type(part.obj) is not Block]
    size = sum(len(parts[at]) for at in loose)
    writer = None
    if size >= BLOCK_BYTES:
        with contextlib.suppress(OSError):
            writer = blocks.writer(len(parts[loose[0]]))
    if writer is None:
        then(parts)
        return

    def copy() -> list[memoryview]:
        for at in loose:
            writer.add(parts[at])
        copies = dict(zip(loose, writer.finish(), strict=True))
        return [copies.get(at, part) for at, part in enumerate(parts)]

    _attempt(copy, size, then, otherwise=parts)


def offer_of(parts: list[memoryview]) -> Offer:
    """Return the offer of those parts of a message that are in blocks."""
    positions: dict[Block, list[int]] = {}
    for at, part in enumerate(parts):
        if type(block := part.obj) is Block:
            positions.setdefault(block, []).append(at)
    return [[block.address, in_block] for block, in_block in positions.items()]


def take(offer: Offer, lengths: list[int], arrays: Collection[int], then: Callable[[dict[int, Any]], None]) -> None:
    """Get all offered parts, or none if one cannot be had.

    Args:
        offer: The result of `offer_of` at the peer.
        lengths: The sizes of all parts of the message.
        arrays: The positions of those that must be writable.
        then: Called with the parts by their positions, now or later.

    Raises:
        CodecError: If the offer is malformed.
    """
    offered: list[int] = [at for _, positions in offer for at in positions]
    if len(set(offered)) < len(offered) or not all(type(at) is int and 0 <= at < len(lengths) for at in offered):
        raise CodecError("a peer sent a malformed frame: a large message was announced with invalid shared parts")

    def read() -> dict[int, Any]:
        taken: dict[int, Any] = {}
        for address, positions in offer:
            parts = read_block(address, [(lengths[at], at in arrays) for at in cast("list[int]", positions)])
            taken.update(zip(positions, parts, strict=True))
        return taken

    copied = sum(lengths[at] for at in offered if at not in arrays or lengths[at] < BLOCK_BYTES)
    _attempt(read, copied, then, otherwise=dict[int, Any]())


def _attempt[T](copy: Callable[[], T], size: int, then: Callable[[T], None], *, otherwise: T) -> None:
    """Make a copy of `size` bytes, and call `then` with its result, or with `otherwise` if it fails in any way."""

    def on_done(copying: asyncio.Future[T]) -> None:
        then(otherwise if copying.exception() else copying.result())

    result = otherwise
    with contextlib.suppress(Exception):  # the socket still has all that is needed
        if size > ON_LOOP_BYTES:
            run_in_own_thread(copy).add_done_callback(on_done)
            return
        result = copy()
    then(result)
